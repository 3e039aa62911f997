#!/usr/bin/env bash
# Runs Tempest's network API tests against Neutron with Fabric's driver: tempest.sh [REGEX]. Needs root.
# They pass even with a driver that does nothing, so the script then checks what Fabric received.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=deploy/lab/say.sh
source "$here/../../deploy/lab/say.sh"
readonly LAB=t$$-tempest
readonly CLOUD=/run/fabric-lab/$LAB/openstack
readonly WORK=$CLOUD/tempest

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
    elif [[ -e ${CLOUD%/*} ]]; then
        lab down
    fi
}

configure() {
    local public extensions
    public=$(lab openstack cli network create --external --provider-network-type flat --provider-physical-network public \
        -f value -c id public)
    lab openstack cli subnet create --network public --subnet-range 203.0.113.0/24 --no-dhcp public >/dev/null
    extensions=$(lab openstack cli extension list --network -f value -c Alias | paste -sd ,)
    mkdir "$WORK"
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
$(printf '%s = false\n' nova glance cinder swift horizon)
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

run_tempest() {
    lab openstack exec -- env -C "$WORK" tempest run --config-file "$WORK/tempest.conf" --concurrency 2 \
        --regex "^tempest\.api\.network\..*($1)" --exclude-list "$here/tempest-exclusions.txt" | tee "$WORK/output"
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
lab openstack up
configure
"$here/../../deploy/lab.sh" --id "$LAB" exec fab3 -- fabricctl get all -w -o json >"$WORK/objects" 2>"$WORK/deleted" &
status=0
run_tempest "${1:-}" || status=$?
check_fabric "${1:-}"
echo "test result: Tempest. $(count Passed) passed; $(count Failed) failed; $(count Skipped) ignored"
((status == 0 && $(count Passed) > 0))
