# shellcheck shell=bash
# The configuration files of the lab's OpenStack servers and clients, in the directory $cloud.
# shellcheck disable=SC2154 # cloud and venv are set by openstack.sh

# shellcheck disable=SC2034 # used by servers.sh
readonly KEYSTONE_URL=http://127.0.0.1:5000/v3 NEUTRON_URL=http://127.0.0.1:9696
# Not the usual link-local address: on a machine in a cloud, a stray request to that would reach the cloud's own service.
readonly METADATA_ADDRESS=198.51.100.254
# Keystone listens only on the loopback interface of the namespace.
readonly CLOUD_PASSWORD=lab

write_cloud_config() {
    echo "$CLOUD_PASSWORD" >"$cloud/password"
    openssl rand -hex 16 >"$cloud/metadata-secret"
    keystone_conf >"$cloud/keystone.conf"
    neutron_conf "$(nova_mock_section)" >"$cloud/neutron.conf"
    ml2_conf >"$cloud/ml2_conf.ini"
    { echo clouds: && cloud_entry admin; } >"$cloud/clouds.yaml"
    touch "$cloud"/{extra.conf,nova-events}
}

# database_section DATABASE [SECTION]
database_section() {
    printf '[%s]\nconnection = mysql+pymysql://root@localhost/%s?unix_socket=%s/mariadb/socket\n' "${2:-database}" "$1" "$cloud"
}

keystone_conf() {
    cat <<INI
$(database_section keystone)
[fernet_tokens]
key_repository = $cloud/keys
[fernet_receipts]
key_repository = $cloud/keys
[credential]
key_repository = $cloud/keys
[token]
expiration = 86400
[identity]
password_hash_rounds = 4
INI
}

nova_mock_section() {
    printf '%s\n' '[nova]' 'auth_type = none' "endpoint = http://$(host_address cloud):8775/v2.1"
}

# neutron_conf NOVA-SECTION
neutron_conf() {
    cat <<INI
[DEFAULT]
core_plugin = ml2
service_plugins = port_forwarding,qos,trunk,fabric-router
dns_domain = cloud.test.
api_paste_config = $venv/etc/neutron/api-paste.ini
state_path = $cloud
transport_url = fake:/
rpc_workers = 0
dhcp_agent_notification = false
enable_traditional_dhcp = false
$(database_section neutron)
$1
[oslo_concurrency]
lock_path = $cloud/locks
$(account_section keystone_authtoken)
www_authenticate_uri = $KEYSTONE_URL
INI
}

fabric_section() {
    cat <<INI
[fabric]
urls = $(for host in $(hosts); do echo "https://$(host_address "$host"):7791"; done | paste -sd ,)
cert_file = $cloud/neutron.pem
INI
}

# account_section NAME: the credentials with which a service calls others.
account_section() {
    cat <<INI
[$1]
auth_url = $KEYSTONE_URL
auth_type = password
username = admin
password = $CLOUD_PASSWORD
project_name = admin
user_domain_id = default
project_domain_id = default
interface = public
INI
}

ml2_conf() {
    cat <<INI
[ml2]
mechanism_drivers = fabric
type_drivers = vxlan,geneve,flat,vlan
project_network_types = vxlan
extension_drivers = port_security,qos,dns_domain_ports
path_mtu = 1480
[ml2_type_vxlan]
vni_ranges = 1:4096
[ml2_type_flat]
flat_networks = public
[ml2_type_vlan]
network_vlan_ranges = public
$(fabric_section)
external_interfaces = public:ext0
gateway_nodes = fab1,fab2
gateway_zones = fab1:east,fab2:west
metadata_url = http://$(host_address cloud):8775
metadata_proxy_shared_secret = $(<"$cloud/metadata-secret")
metadata_address = $METADATA_ADDRESS
INI
}

# cloud_entry NAME: the user NAME in the project NAME, for clouds.yaml.
cloud_entry() {
    cat <<YAML
  $1:
    auth:
      auth_url: $KEYSTONE_URL
      username: $1
      password: "$CLOUD_PASSWORD"
      project_name: $1
      user_domain_id: default
      project_domain_id: default
YAML
}
