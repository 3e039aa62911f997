# shellcheck shell=bash
# Two workloads on one VLAN, in a provider network and behind Linux bridges, for init.sh.
# shellcheck disable=SC2154,SC2034 # set by init.sh, or for it

make_provider() {
    sed -i -e '/name: net2/,+3d; s/network: net2/network: net1/' \
        -e 's|\[10.10.1.0/24\]|[10.10.0.0/16], provider: { name: physnet1, vlan: 120 }|' /bench/domain.yaml
    make_fabric '[providers]' "physnet1 = 'eth0'"
    mtu=1500
}

provider_disturbances() { fabric_disturbances; }

make_bridge() {
    local n
    local -a addresses=('' "$CLIENT" "$SERVER")
    make_hosts
    for n in 1 2; do
        ip -n "h$n" link add br0 up type bridge
        ip -n "h$n" link add eth0.120 link eth0 up master br0 type vlan id 120
        ip -n "h$n" link add work up master br0 type veth peer name eth0 netns "w$n"
        bring_up "w$n" "${addresses[n]}/16"
        in_namespace "h$n" nft "table bridge bench {
            chain forward {
                type filter hook forward priority 0; policy drop;
                ct state established,related accept
                ip saddr $CLIENT ip daddr $SERVER tcp dport 5000-5015 accept
                ip saddr $CLIENT ip daddr $SERVER udp dport 5000-5015 accept
                ether type arp accept
            }
        }"
    done
    mtu=1500
}

bridge_disturbances() { :; }
