# shellcheck shell=bash
# The kernel's WireGuard, bare and under an encrypted domain, for init.sh.
# shellcheck disable=SC2154,SC2034 # set by init.sh, or for it

# Each device has its socket on a host, and is the only interface of a workload.
make_wireguard() {
    local n
    local -a addresses=('' "$CLIENT" "$SERVER")
    make_hosts
    add_wireguard wg h 192.0.2.
    for n in 1 2; do
        ip -n "h$n" link set "wg$n" netns "w$n" name eth0
        bring_up "w$n" "${addresses[n]}/16"
    done
    mtu=1420
}

make_encrypted() {
    sed -i 's/defaultPolicy: deny/&, encryption: required/' /bench/domain.yaml
    make_fabric
    ctl h1 encryption status --wait | grep -q '1 of 1' || die "the domain is not encrypted"
    mtu=$ENCRYPTED_MTU
}
