# shellcheck shell=bash
# The hosts' WireGuard, and the demo of an encrypted domain.
# shellcheck disable=SC2154 # repo is set by lab.sh

# configure_encryption HOST: wireguard-go stands in if the kernel has no WireGuard. Older releases refuse the section.
configure_encryption() {
    local config
    config=$(state)/$1/config.toml
    if [[ $("$(binaries "$1")/fabric-node" config) != *'[encryption]'* ]]; then
        sed -i '/^\[encryption\]$/d; /^userspace = /d' "$config"
    elif ! grep -q '^\[encryption\]' "$config"; then
        sed -i 's/^\[datapath\]$/[encryption]\nuserspace = "wireguard-go"\n&/' "$config"
    fi
}

# remove_encryption HOST: removes the namespace of its encrypted tunnels. wireguard-go exits with its device.
remove_encryption() {
    local pins namespace
    for pins in "$(state)/$1"/bpf/fabric/*; do
        namespace=/run/fabric-encryption/${pins##*/}
        [[ ! -f $namespace ]] || umount --lazy "$namespace" || true
        rm -f "$namespace"
    done
}

make_encrypted() {
    (($(cluster_version) + 0 >= 7)) || return 0
    hash tcpdump || die "the demo needs tcpdump; install it with: $repo/deploy/setup.sh"
    say "applying deploy/examples/encrypted.yaml on fab1"
    fabricctl fab1 apply --wait -f "$repo/deploy/examples/encrypted.yaml" >&2 || die "the encrypted domain was refused"
    attach purple web-1 fab1
    attach purple web-2 fab2
    fabricctl fab1 encryption status --wait >&2 || die "the tunnels are not encrypted"
}

# ping_with WORKLOAD TEXT: pings 10.0.0.12 with a payload that repeats the text, of at most 16 bytes.
ping_with() {
    in_workload "$1" ping -n -c 2 -i 0.2 -W 2 -p "$(printf '%s' "$2" | od -An -tx1 | tr -d ' \n')" 10.0.0.12
}

captured() {
    grep -aq "$1" "$(state)/underlay.pcap"
}

not_captured() {
    ! captured "$1"
}

show_encryption() {
    local dir pid
    dir=$(state)
    echo "A capture of fab1's link to the underlay, in $dir/underlay.pcap:"
    nsenter --net="/run/netns/$(namespace underlay)" \
        tcpdump -i fab1 -U --immediate-mode -Z root -w "$dir/underlay.pcap" 2>"$dir/tcpdump.log" &
    pid=$!
    within 10 grep -qs listening "$dir/tcpdump.log" || die "tcpdump did not start: $(<"$dir/tcpdump.log")"
    check 'purple-web-1 pings purple-web-2 with the payload "purple secret"' -- ping_with purple-web-1 'purple secret'
    check 'red-web-1 pings red-web-2 with the payload "red secret"' -- ping_with red-web-1 'red secret'
    check '"red secret" is in the capture' -- within 10 captured 'red secret'
    kill "$pid"
    wait "$pid" || true
    check '"purple secret" is not: purple has "encryption: required"' -- not_captured 'purple secret'
}
