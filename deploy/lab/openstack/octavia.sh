# shellcheck shell=bash
# Octavia's API and driver agent, with Fabric's provider. Its other services exist only for amphorae.
# shellcheck disable=SC2154 # cloud and venv are set by openstack.sh

readonly OCTAVIA_URL=http://127.0.0.1:9876

openstack_octavia() {
    local -x PYTHONPATH=$cloud/driver
    local config=--config-file=$cloud/octavia.conf
    no_more "openstack octavia takes no argument" "$@"
    octavia_conf >"$cloud/octavia.conf"
    if [[ ! -d $cloud/octavia ]]; then
        sql -e 'CREATE DATABASE IF NOT EXISTS octavia'
        manage octavia-db-manage "$config" upgrade head
        add_service load-balancer "$OCTAVIA_URL"
    fi
    stop_servers 'octavia*'
    install_driver
    start_server octavia-agent "$venv/bin/octavia-driver-agent" "$config"
    start_wsgi octavia 9876 1 --pyargv "$config"
    await_server octavia serves "$OCTAVIA_URL"
}

octavia_conf() {
    cat <<INI
[DEFAULT]
transport_url = fake:/
[api_settings]
enabled_provider_drivers = fabric:Fabric
default_provider_driver = fabric
[driver_agent]
enabled_provider_agents = fabric
$(for name in status stats get; do echo "${name}_socket_path = $cloud/octavia-agent/$name"; done)
[certificates]
cert_manager = noop_cert_manager
server_certs_key_passphrase = $(<"$cloud/metadata-secret")
$(database_section octavia)
$(account_section keystone_authtoken && account_section service_auth && account_section neutron)
$(fabric_section)
INI
}
