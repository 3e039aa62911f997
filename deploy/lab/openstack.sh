# shellcheck shell=bash
# OpenStack on a lab: Keystone, Neutron with the driver in deploy/openstack, MariaDB, and Nova or a mock of it.
# They run in the namespace "cloud", which is on the underlay. The physical network "public" leads to the namespace "outside".
# shellcheck disable=SC2154 # repo is set by lab.sh

lab_openstack() {
    local command=${1:-demo}
    cloud=$(state)/openstack venv=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/openstack
    (($# == 0)) || shift
    case $command in
        demo | up) no_more "openstack $command takes no argument" "$@" ;;
        cli | exec | nova | octavia | ovn | start | stop) [[ -d $cloud ]] || die "lab '$lab_id' has no OpenStack; start it with: $(script) openstack up" ;;
        *) usage_error "openstack takes up, nova, octavia, ovn, cli, exec, stop, start or nothing, not $command" ;;
    esac
    "openstack_$command" "$@"
}

openstack_up() {
    [[ ! -e $cloud ]] || die "lab '$lab_id' already has OpenStack; remove the lab with: $(script) down"
    "$repo/deploy/setup.sh" --for openstack
    # Tests switch to OVN from inside the lab, where nothing can be downloaded.
    ovn_files >/dev/null
    if [[ ! -e $(state) ]]; then
        extra_config=$'[providers]\npublic = "ext0"' make_lab 3 ipv4 ''
        write_list
    fi
    [[ $(<"$(state)/underlay") =~ ^(ipv4|routed)$ ]] || die "openstack needs a lab with the underlay ipv4 or routed"
    mkdir "$cloud"
    make_host cloud
    exists outside || make_outside_segment
    in_workload outside ip address replace 2001:db8:e::1/64 dev br0 nodad
    write_cloud_config
    fabricctl fab1 user create neutron --role admin --ttl 30d --out "$cloud/neutron.pem" >/dev/null
    say "starting MariaDB and Keystone"
    start_database
    start_keystone
    start_nova_mock
    say "starting Neutron"
    create_neutron_database
    openstack_start --api 2 --workers 1
    trap - EXIT
}

# Installs the driver as it is in the working tree, and restarts the parts of Neutron that are named, or both.
openstack_start() {
    local api='' workers=''
    (($#)) || api=2 workers=1
    while (($#)); do
        need_value "$@"
        [[ $2 =~ ^[0-8]$ ]] || usage_error "$1 takes a number from 0 to 8"
        case $1 in
            --api) api=$2 ;;
            --workers) workers=$2 ;;
            *) usage_error "openstack start takes --api N and --workers N, not $1" ;;
        esac
        shift 2
    done
    install_driver
    start_neutron "$api" "$workers"
}

openstack_stop() {
    no_more "openstack stop takes no argument" "$@"
    stop_servers 'neutron*'
}

openstack_cli() {
    in_cloud openstack "$@"
}

openstack_exec() {
    if [[ ${1:-} != -- ]] || (($# < 2)); then
        usage_error "write -- and a command after exec"
    fi
    in_cloud "${@:2}"
}

# in_cloud COMMAND…: as the lab's admin. The caller's OS_* variables are removed, because they may name a real cloud.
in_cloud() (
    unset "${!OS_@}"
    export PATH=$venv/bin:$PATH OS_CLIENT_CONFIG_FILE=$cloud/clouds.yaml OS_CLOUD=admin no_proxy='*'
    in_workload cloud "$@"
)
