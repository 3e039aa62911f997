# shellcheck shell=bash
# Nova, Glance, Placement and RabbitMQ, in place of the mock. $compute is the directory of their files.
# shellcheck disable=SC2154 # cloud and venv are set by openstack.sh, repo by lab.sh

readonly -a COMPUTE_HOSTS=(fab2 fab3)
readonly NOVA_URL=http://127.0.0.1:8774/v2.1 PLACEMENT_URL=http://127.0.0.1:8778 GLANCE_URL=http://127.0.0.1:9292
# The compute hosts reach these ports of the cloud's loopback interface through Unix sockets.
readonly -a RELAYED_PORTS=(5000 5672 8778 9292 9696)

openstack_nova() {
    local compute=$cloud/compute
    no_more "openstack nova takes no argument" "$@"
    if [[ -e $compute ]]; then
        venv=${venv%/*}/compute start_compute_hosts
        return
    fi
    exists fab3 || die "openstack nova needs a lab of three hosts"
    "$repo/deploy/setup.sh" --for nova
    mkdir -p "$compute/ports"
    say "starting Nova, Glance and Placement"
    start_contained rabbitmq env {HOME,RABBITMQ_MNESIA_BASE,RABBITMQ_LOG_BASE}="$cloud/rabbitmq" RABBITMQ_NODENAME=rabbit@localhost \
        {RABBITMQ_NODE_IP,ERL_EPMD}_ADDRESS=127.0.0.1 RABBITMQ_ENABLED_PLUGINS_FILE=/dev/null /usr/lib/rabbitmq/bin/rabbitmq-server
    openstack_cli role add --project admin --user admin service
    add_service compute "$NOVA_URL"
    add_service placement "$PLACEMENT_URL"
    add_service image "$GLANCE_URL"
    stop_server nova
    venv=${venv%/*}/compute start_compute_services
    neutron_conf "$(account_section nova)" >"$cloud/neutron.conf"
    openstack_start
    add_image
    openstack_cli flavor create --id tiny --ram 160 --disk 1 tiny >/dev/null
}

start_compute_services() {
    local -x OS_{NOVA,PLACEMENT,GLANCE}_CONFIG_DIR="$compute" PATH=$venv/bin:$PATH no_proxy='*'
    local name
    write_compute_config
    create_compute_databases
    start_wsgi placement 8778 1
    start_wsgi glance 9292 1
    for name in "${RELAYED_PORTS[@]}"; do
        start_server "relay-$name" socat "UNIX-LISTEN:$compute/ports/$name,fork" "TCP:127.0.0.1:$name"
    done
    await_server rabbitmq vm_listens cloud 5672
    await_server placement serves "$PLACEMENT_URL"
    wsgi_module=nova.wsgi.osapi_compute start_wsgi nova-api 8774 1
    wsgi_module=nova.wsgi.metadata start_wsgi nova-metadata 8775 1 --http-socket "$(host_address cloud):8775"
    for name in nova-{conductor,scheduler}; do
        start_server "$name" "$name" --config-file "$compute/nova.conf"
    done
    start_compute_hosts
    for name in "${COMPUTE_HOSTS[@]}"; do await_server "nova-$name" is_resource_provider "$name"; done
    await_server glance serves "$GLANCE_URL"
    await_server nova-api serves "${NOVA_URL%/*}"
    nova_manage cell_v2 discover_hosts
}

start_compute_hosts() {
    local -x PATH=$venv/bin:$PATH no_proxy='*'
    local name
    for name in "${COMPUTE_HOSTS[@]}"; do
        stop_server "nova-$name"
        start_contained "nova-$name" nsenter --net="/run/netns/$(namespace "$name")" \
            "$repo/deploy/lab/openstack/compute-host.sh" "$compute" "$name"
    done
}

is_resource_provider() {
    [[ -n $(sql placement -e "SELECT id FROM resource_providers WHERE name = '$1' AND generation > 0") ]]
}

nova_manage() {
    manage nova-manage --config-file "$compute/nova.conf" "$@"
}

create_compute_databases() {
    printf 'CREATE DATABASE %s;' glance placement nova{,_api,_cell0} | sql
    manage placement-manage --config-file "$compute/placement.conf" db sync
    manage glance-manage --config-file "$compute/glance-api.conf" db_sync
    nova_manage api_db sync
    nova_manage cell_v2 map_cell0
    nova_manage cell_v2 create_cell
    nova_manage db sync
}

write_compute_config() {
    local host
    cp "$venv/etc/nova/api-paste.ini" "$venv/etc/glance/glance-api-paste.ini" "$compute"
    { echo 127.0.0.1 localhost && for host in "${COMPUTE_HOSTS[@]}"; do echo "$(host_address "$host") $host"; done; } >"$compute/hosts"
    { database_section placement placement_database && account_section keystone_authtoken; } >"$compute/placement.conf"
    glance_conf >"$compute/glance-api.conf"
    nova_conf >"$compute/common.conf"
    { nova_conf && database_section nova && database_section nova_api api_database; } >"$compute/nova.conf"
}

glance_conf() {
    cat <<INI
[DEFAULT]
enabled_backends = local:file
[glance_store]
default_backend = local
$(for name in local os_glance_{staging,tasks}_store; do printf '%s\n' "[$name]" "filesystem_store_datadir = $cloud/glance/$name"; done)
[paste_deploy]
flavor = keystone
config_file = $compute/glance-api-paste.ini
$(database_section glance && account_section keystone_authtoken)
INI
}

# The options that make Nova wait for Neutron keep their defaults.
nova_conf() {
    cat <<INI
[DEFAULT]
transport_url = rabbit://guest:guest@127.0.0.1:5672/
my_ip = $(host_address cloud)
state_path = $compute
instances_path = $compute/instances
compute_driver = libvirt.LibvirtDriver
shutdown_timeout = 0
initial_disk_allocation_ratio = 20
[oslo_concurrency]
lock_path = $cloud/locks
[conductor]
workers = 1
[scheduler]
workers = 1
[vnc]
enabled = false
[nova_sys_admin]
helper_command = privsep-helper
[libvirt]
virt_type = qemu
cpu_mode = none
wait_soft_reboot_seconds = 1
$(account_section keystone_authtoken && account_section placement && account_section service_user)
send_service_user_token = true
$(account_section neutron)
service_metadata_proxy = true
metadata_proxy_shared_secret = $(<"$cloud/metadata-secret")
INI
}
