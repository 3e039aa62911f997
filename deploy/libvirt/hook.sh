#!/bin/bash
# libvirt QEMU hook: attaches a guest's taps to the Fabric endpoints that its metadata names.
# See /usr/share/doc/fabric-node/guide/vms.md.
#
# libvirt calls it as `fabric GUEST OPERATION …` with the guest's XML on standard input, in this order:
#   [migrate | restore], prepare, (taps are created), start, (QEMU starts), started, …, stopped, release
# It must not call libvirt, which would deadlock, or write to standard output, which would replace the guest's XML.
set -euo pipefail
exec >&2

readonly NAMESPACE=urn:fabric:libvirt:1
readonly ENTRIES="/domain/metadata/*[namespace-uri()='$NAMESPACE']/*"

die() {
    echo "fabric: $*"
    exit 1
}

xpath() {
    xmllint --xpath "string($1)" - <<<"$xml"
}

# libvirt waits for a hook without a deadline.
ctl() {
    local status=0
    timeout 30 fabricctl "$@" || status=$?
    ((status != 124)) || echo "fabric: fabric-node did not answer within 30 s" >&2
    return "$status"
}

# each_interface COMMAND…: runs it with $endpoint and $tap set. One failure does not stop the others.
each_interface() {
    local count n endpoint tap status=0
    command -v xmllint >/dev/null || { echo "fabric: xmllint is missing; install libxml2-utils" && return 1; }
    count=$(xpath "count($ENTRIES)")
    for ((n = 1; n <= count; n++)); do
        endpoint=$(xpath "($ENTRIES)[$n]/@endpoint")
        tap=$(xpath "($ENTRIES)[$n]/@dev")
        (check_entry && "$@") || status=1
    done
    return "$status"
}

check_entry() {
    [[ $endpoint =~ ^[a-z0-9][a-z0-9-]*/[a-z0-9][a-z0-9-]*$ ]] || die "endpoint='$endpoint' in the metadata is not DOMAIN/NAME"
    [[ $tap =~ ^[[:alnum:]][[:alnum:]_.-]{0,14}$ ]] || die "$endpoint: dev='$tap' is not an interface name of 1 to 15 characters"
    # An attachment outlives a crash of the host, after which the name could belong to another guest.
    [[ $tap != vnet* ]] || die "$endpoint: libvirt reuses names like $tap; choose one that does not start with vnet"
}

check_interface() {
    local actual expected
    [[ $(xpath "count(${ENTRIES}[@endpoint='$endpoint' or @dev='$tap'])") == 1 ]] || die "the metadata lists $endpoint or $tap twice"
    actual=$(xpath "/domain/devices/interface[@type='ethernet'][target/@dev='$tap']/mac/@address")
    [[ -n $actual ]] || die "$endpoint: the guest has no <interface type='ethernet'> with <target dev='$tap'/>"
    expected=$(ctl get endpoint "${endpoint#*/}" -d "${endpoint%/*}" -o yaml | sed -nE "s/^  mac: ['\"]?([0-9a-f:]{17}).*/\1/p") ||
        die "cannot look up endpoint $endpoint"
    [[ $actual == "$expected" ]] ||
        die "$tap has MAC $actual, but endpoint $endpoint has $expected; change the guest's <mac> or the endpoint's spec.mac"
}

attach() {
    ctl endpoint attach "$endpoint" --interface "$tap" "$@"
}

detach() {
    # `release` also follows a start that failed because another guest has this tap open.
    ! grep -qsx 1 "/sys/class/net/$tap/carrier" || return 0
    ctl endpoint detach "$endpoint" --local --interface "$tap"
}

xml=$(cat)
[[ $xml == *"$NAMESPACE"* ]] || exit 0
# Only `migrate` reveals an incoming migration. A stale marker merely delays the next attachment until the guest's first frame.
incoming=/run/libvirt/qemu/$1.fabric

case $2 in
    migrate) touch "$incoming" ;;
    prepare) each_interface check_interface ;;
    start)
        if [[ -e $incoming ]]; then
            each_interface attach --standby
        else
            each_interface attach
        fi
        ;;
    # A failure would kill the guest. It may be in mid-migration, so the endpoint must not be taken from another host.
    reconnect) each_interface attach --standby || true ;;
    release)
        rm -f "$incoming"
        each_interface detach
        ;;
esac
