# shellcheck shell=bash
# The kernel's WireGuard, bare and under an encrypted domain, for init.sh.
# shellcheck disable=SC2154,SC2034 # set by init.sh, or for it

# Each device has its socket on a host, and is the only interface of a workload.
make_wireguard() {
    local n other
    local -a keys=('' "$(wg genkey)" "$(wg genkey)") addresses=('' "$CLIENT" "$SERVER")
    make_hosts
    for n in 1 2; do
        other=$((3 - n))
        ip -n "h$n" link add wg0 type wireguard
        in_namespace "h$n" wg set wg0 listen-port 51820 private-key <(echo "${keys[n]}") \
            peer "$(wg pubkey <<<"${keys[other]}")" endpoint "192.0.2.$other:51820" allowed-ips "${addresses[other]}"
        ip -n "h$n" link set wg0 netns "w$n" name eth0
        bring_up "w$n" "${addresses[n]}/16"
    done
    mtu=1420
}

make_encrypted() {
    sed -i 's/defaultPolicy: deny/&, encryption: required/' /bench/domain.yaml
    make_fabric
    ctl h1 encryption status --wait | grep -q '1 of 1' || die "the domain is not encrypted"
    mtu=1350
}
