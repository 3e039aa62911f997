# shellcheck shell=bash
# Neutron with ML2/OVN, as the start of a migration. Only OVN's databases run, so nothing is forwarded.
# shellcheck disable=SC2154 # cloud and venv are set by openstack.sh

openstack_ovn() {
    local root side host
    no_more "openstack ovn takes no argument" "$@"
    root=$(ovn_files)
    stop_servers 'ovn-*'
    for side in nb sb; do
        rm -f "$cloud/$side.db"
        ovsdb-tool create "$cloud/$side.db" "$root/usr/share/ovn/ovn-$side.ovsschema"
        start_server "ovn-$side" ovsdb-server --remote "punix:$cloud/$side.sock" --unixctl none "$cloud/$side.db"
        await_server "ovn-$side" ovsdb-client list-dbs "unix:$cloud/$side.sock"
    done
    ovsdb-client transact "unix:$cloud/nb.sock" '["OVN_Northbound", {"op": "insert", "table": "NB_Global", "row": {}}]' >/dev/null
    for host in $(hosts); do
        ovsdb-client transact "unix:$cloud/sb.sock" "$(chassis_rows "$host")" >/dev/null
    done
    cat >"$cloud/extra.conf" <<INI
[DEFAULT]
service_plugins = ovn-router,port_forwarding,qos,trunk
agent_down_time = 86400
[ml2]
mechanism_drivers = ovn
project_network_types = geneve
path_mtu = 1500
[ml2_type_geneve]
vni_ranges = 1:4096
max_header_size = 38
[ovn]
ovn_nb_connection = unix:$cloud/nb.sock
ovn_sb_connection = unix:$cloud/sb.sock
ovn_metadata_enabled = true
INI
    openstack_start --api 1 --workers 0
}

ovn_files() {
    unpack_packages "${venv%/*}/ovn-schemas" ovn-central
}

# chassis_rows HOST: the transaction with which ovn-controller registers its host.
chassis_rows() {
    cat <<JSON
["OVN_Southbound",
 {"op": "insert", "table": "Encap", "uuid-name": "encap", "row": {"type": "geneve", "ip": "$(host_address "$1")"}},
 {"op": "insert", "table": "Chassis", "uuid-name": "chassis", "row": {"name": "$1", "hostname": "$1", "encaps": ["named-uuid", "encap"],
  "other_config": ["map", [["ovn-bridge-mappings", "public:br-ex"], ["ovn-cms-options", "enable-chassis-as-gw"]]]}},
 {"op": "insert", "table": "Chassis_Private", "row": {"name": "$1", "chassis": ["named-uuid", "chassis"]}}]
JSON
}
