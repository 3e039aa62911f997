# shellcheck shell=bash
# The OpenStack demo: a Nova instance on a provider network, and two behind an Octavia load balancer.
# shellcheck disable=SC2154 # cloud is set by openstack.sh

openstack_demo() {
    temporary_lab=
    [[ -e $(state) ]] || temporary_lab=yes
    ! grep -qs '^  red:' "$cloud/clouds.yaml" || die "lab '$lab_id' has run this demo already; remove it with: $(script) down"
    [[ -e $cloud ]] || openstack_up
    trap after_openstack_demo EXIT
    [[ -e $cloud/compute ]] || openstack_nova
    [[ -e $cloud/octavia ]] || openstack_octavia
    demo_project
    demo_provider_network
    demo_load_balancer
}

after_openstack_demo() {
    local status=$?
    undisturbed
    set +e
    ((status == 0)) || { show_logs; grep -hE ' (WARNING|ERROR) networking_fabric' "$cloud"/neutron*/log | tail -n 20 >&2; }
    if [[ -n $temporary_lab ]] && { ((status == 0)) || [[ -z ${FABRIC_KEEP:-} ]]; }; then
        lab_down
    else
        say "OpenStack keeps running. Try: $(script) openstack cli server list --all-projects; remove it with: $(script) down"
    fi
    exit "$status"
}

# shown_as USER ARGUMENT…: prints and runs an openstack command.
shown_as() {
    printf '  %-6s openstack %s\n' "$1\$" "${*:2}"
    openstack_cli --os-cloud "$@" >/dev/null || die "the command failed"
}

value_as() {
    openstack_cli --os-cloud "$@" -f value
}

# cloud_expect DESCRIPTION COMMAND…
cloud_expect() {
    within 240 "${@:2}" &>/dev/null || die "expected that $1"
    echo "  ok      $1"
}

demo_project() {
    echo "The admin creates a provider network and a project:"
    shown_as admin network create --share --external --provider-network-type flat --provider-physical-network public public
    shown_as admin subnet create --network public --subnet-range 203.0.113.0/24 \
        --allocation-pool start=203.0.113.100,end=203.0.113.199 public
    shown_as admin project create red
    shown_as admin user create --password "$CLOUD_PASSWORD" red
    shown_as admin role add --project red --user red member
    cloud_entry red >>"$cloud/clouds.yaml"
}

demo_provider_network() {
    local address
    echo "Red starts an instance on the provider network:"
    shown_as red security group rule create --protocol tcp --dst-port 8080 default
    shown_as red server create --wait --image busybox --flavor tiny --network public direct
    address=$(value_as red server show -c addresses direct | grep -o '203[0-9.]*')
    cloud_expect "http://$address:8080 serves the name from Nova's metadata" fetches outside "http://$address:8080" direct
}

demo_load_balancer() {
    local number address
    echo "Red puts two instances on a private network behind a load balancer:"
    shown_as red network create lan
    shown_as red subnet create --network lan --subnet-range 10.0.0.0/24 lan
    shown_as red router create --external-gateway public edge
    shown_as red router add subnet edge lan
    for number in 1 2; do
        shown_as red server create --wait --image busybox --flavor tiny --nic "net-id=lan,v4-fixed-ip=10.0.0.1$number" "web$number"
    done
    shown_as red loadbalancer create --wait --name web --vip-subnet-id lan
    shown_as red loadbalancer listener create --wait --name web --protocol TCP --protocol-port 80 web
    shown_as red loadbalancer pool create --wait --name web --listener web --protocol TCP --lb-algorithm SOURCE_IP_PORT
    for number in 1 2; do
        shown_as red loadbalancer member create --wait --address "10.0.0.1$number" --protocol-port 8080 web
    done
    shown_as red loadbalancer healthmonitor create --wait --type TCP --delay 5 --timeout 2 --max-retries 2 web
    shown_as red floating ip create --port "$(value_as red loadbalancer show -c vip_port_id web)" public
    address=$(value_as red floating ip list -c 'Floating IP Address')
    for number in 1 2; do
        cloud_expect "web$number answers at http://$address" fetches outside "http://$address" "web$number"
    done
    shown_as red server stop web1
    cloud_expect "web2 answers 20 requests in a row" always_fetches "http://$address" web2
}

always_fetches() {
    for _ in {1..20}; do fetches outside "$@" || return; done
}
