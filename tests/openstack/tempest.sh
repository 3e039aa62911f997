#!/usr/bin/env bash
# Runs Tempest's network tests against Neutron with Fabric's driver: tempest.sh [--scenarios] [REGEX]. Needs root.
# With FABRIC_LAB=ID it uses that running lab, which must have no project with a network.
# The API tests pass even with a driver that does nothing, so the script then checks what Fabric received.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=deploy/lab/say.sh
source "$here/../../deploy/lab/say.sh"
readonly LAB=${FABRIC_LAB:-t$$-tempest}
readonly CLOUD=/run/fabric-lab/$LAB/openstack
readonly WORK=$CLOUD/tempest
# Named one by one, so that an upgrade of Tempest adds no test that queries a metadata address or the internet.
readonly -a SCENARIOS=(tempest.scenario.test_{network_{basic_ops,advanced_server_ops,v6},security_groups_basic_ops}
    neutron_tempest_plugin.scenario.test_{allowed_address_pairs,basic,connectivity,dhcp,floatingip,internal_dns,ipv6}
    neutron_tempest_plugin.scenario.{admin.test_floatingip,test_{port_forwardings,ports,portsecurity,qos,security_groups,trunk}})

lab() {
    "$here/../../deploy/lab.sh" --id "$LAB" "$@"
}

fabric() {
    lab exec fab3 -- fabricctl -o json "$@"
}

clean_up() {
    local status=$?
    undisturbed
    jobs -p | xargs -r kill
    if ((status != 0)) && [[ -n ${FABRIC_KEEP:-} ]]; then
        say "FABRIC_KEEP is set: look at $CLOUD, then run: deploy/lab.sh --id $LAB down"
    elif [[ -e ${CLOUD%/*} && -z ${FABRIC_LAB:-} ]]; then
        lab down
    fi
}

configure() {
    local public extensions
    if ! public=$(lab openstack cli network show -f value -c id public 2>/dev/null); then
        public=$(lab openstack cli network create --external --provider-network-type flat --provider-physical-network public \
            -f value -c id public)
        lab openstack cli subnet create --network public --subnet-range 203.0.113.0/24 --no-dhcp \
            --allocation-pool start=203.0.113.10,end=203.0.113.250 public >/dev/null
    fi
    extensions=$(lab openstack cli extension list --network -f value -c Alias | paste -sd ,)
    mkdir -p "$WORK"
    cat >"$WORK/tempest.conf" <<INI
[DEFAULT]
log_file = $WORK/log
[oslo_concurrency]
lock_path = $WORK
[auth]
admin_username = admin
admin_password = $(<"$CLOUD/password")
admin_project_name = admin
admin_domain_name = Default
[identity]
uri_v3 = http://127.0.0.1:5000/v3
region = lab
[service_available]
neutron = true
nova = $has_nova
glance = $has_nova
$(printf '%s = false\n' cinder swift horizon)
[network]
public_network_id = $public
floating_network_name = public
build_timeout = 60
[network-feature-enabled]
api_extensions = $extensions
port_security = true
ipv6_subnet_attributes = true
INI
}

add_host_commands() {
    # The tests call only `nc -u -w 1 HOST PORT`, with more options if ncat is installed.
    install -D /dev/stdin "$WORK/bin/nc" <<'SCRIPT'
#!/bin/bash
exec socat -t 3 STDIO "UDP4:${*: -2:1}:${*: -1}"
SCRIPT
    # After a timeout, even an expected one, they would use sudo to log the state of every namespace on the machine.
    ln -sf /bin/true "$WORK/bin/sudo"
}

configure_scenarios() {
    local image subnet
    image=$(lab openstack cli image show -f value -c id busybox)
    # One test starts an instance on the external network.
    subnet=$(lab openstack cli subnet list --network public --ip-version 4 -f value -c ID)
    lab openstack cli subnet set --dhcp "$subnet"
    add_host_commands
    lab openstack exec -- ip link show ext0 &>/dev/null || {
        ip -n "$LAB-outside" link add cloud up master br0 type veth peer name ext0 netns "$LAB-cloud"
        lab openstack exec -- ip -batch - <<<$'link set ext0 up\naddress add 203.0.113.2/24 dev ext0'
    }
    cat >>"$WORK/tempest.conf" <<INI
[compute]
image_ref = $image
image_ref_alt = $image
flavor_ref = tiny
min_compute_nodes = 2
max_microversion = latest
[compute-feature-enabled]
metadata_service = false
[validation]
image_ssh_user = root
image_alt_ssh_user = root
[neutron_plugin_options]
dns_domain = cloud.test
# The trunk tests need an image with VLANs.
advanced_image_ref = $image
advanced_image_flavor_ref = tiny
advanced_image_ssh_user = root
# It only selects tests: those for address groups, and none that are specific to OVN.
firewall_driver = openvswitch
INI
}

run_tempest() {
    lab openstack exec -- env -C "$WORK" PATH="$WORK/bin:$programs:$PATH" LC_ALL=C.UTF-8 \
        "$programs/tempest" run --config-file "$WORK/tempest.conf" --concurrency 2 \
        --regex "^(?=($modules)\.).*($1)" --exclude-list "$here/tempest-exclusions.txt" | tee "$WORK/output"
}

# Tempest has deleted its projects' resources.
no_domain_is_left() {
    [[ $(fabric get domains | jq length) == 0 ]]
}

check_fabric() {
    local kinds
    within 120 no_domain_is_left || die "the driver left objects in Fabric: $(fabric get all | jq -c '.[] | [.kind, .domain, .name]')"
    ! grep -hE ' (WARNING|ERROR|CRITICAL) networking_fabric' "$CLOUD"/neutron*/log || die "Fabric did not accept every domain"
    kinds=$(jq -rs 'flatten | unique_by([.kind, .domain, .name]) | group_by(.kind) | map("\(length) \(.[0].kind)") | join(", ")' \
        "$WORK/objects")
    [[ -n $1 || $kinds == *Domain*Network* ]] || die "the driver applied no network"
    say "Fabric accepted every domain; objects seen: $kinds"
}

# count WORD: from Tempest's totals.
count() {
    sed -n "s/^ - $1: //p" "$WORK/output"
}

need_root "$0"
trap clean_up EXIT
cache=${XDG_CACHE_HOME:-$HOME/.cache}/fabric
has_nova=false modules=tempest.api.network programs=$cache/openstack/bin
if [[ ${1:-} == --scenarios ]]; then
    has_nova=true modules=$(IFS='|' && echo "${SCENARIOS[*]}") programs=$cache/compute/bin
    shift
fi
[[ -e $CLOUD ]] || lab openstack up
configure
if $has_nova; then
    [[ -e $CLOUD/compute ]] || lab openstack nova
    configure_scenarios
fi
"$here/../../deploy/lab.sh" --id "$LAB" exec fab3 -- fabricctl get all -w -o json >"$WORK/objects" 2>"$WORK/deleted" &
status=0
run_tempest "${1:-}" || status=$?
check_fabric "${1:-}"
echo "test result: Tempest. $(count Passed) passed; $(count Failed) failed; $(count Skipped) ignored"
((status == 0 && $(count Passed) > 0))
