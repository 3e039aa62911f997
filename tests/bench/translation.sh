# shellcheck shell=bash
# The rows "traffic" and "dns" of tests/bench.sh services. In every way the client is on the first host, and the server is one veth
# behind the second.
#
#   fabric      routed to a workload            nat         through a gateway to an outside namespace
#   balancer    through a load balancer to it   bridge_nat  the same with a bridge, a vxlan device and nftables
#
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

services_traffic() {
    local round
    make_fabric_routed
    make_translated
    make_bridge_nat
    start_servers fabric nat bridge_nat
    for ((round = 1; round <= rounds; round++)); do
        compare_ways "$round" tcp_stream nat fabric balancer
        compare_ways "$round" udp_64_byte_packets bridge_nat nat fabric balancer
        compare_ways "$round" connections bridge_nat nat
        say "round $round of $rounds"
    done
    state_sample syn_retransmissions "$(syn_retransmissions nat)"
}

syn_retransmissions() {
    from_client "$1" nstat -asz TcpExtTCPSynRetrans | awk 'NR == 2 { print $2 }'
}

# The rounds follow each other without a pause, so the later ones find the ports and tables in use.
services_dns() {
    local round rate lost total=0
    make_fabric_routed
    make_translated
    serve nat dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --host-record=bench.test,192.0.2.99
    within 10 dns_listens || die "dnsmasq does not listen"
    for ((round = 1; round <= rounds; round++)); do
        read -r rate lost < <(from_client nat "$load_tool" queries --to "${address[nat]}:53" --rate 5000 --seconds 10)
        state_sample dns_rate "$rate"
        total=$((total + lost))
    done
    state_sample dns_lost "$total"
}

dns_listens() {
    [[ -n $(in_namespace "${server[nat]}" ss -Hlnu sport = 53) ]]
}

# compare_ways ROUND ROW WAY…: records each way's rate and all ratios. Even rounds run in reverse order.
compare_ways() {
    local row=$2 way other order=tac
    local -A rate=()
    (($1 % 2 == 0)) || order='cat'
    for way in $(printf '%s\n' "${@:3}" | "$order"); do
        rate[$way]=$("$row" "$way") || true
        [[ ${rate[$way]} == [1-9]* ]] || die "$row over $way gave no rate"
        state_sample "$row:$way" "${rate[$way]}"
    done
    for way in "${@:3}"; do
        for other in "${@:3}"; do
            state_sample "$row:$way/$other" "$(awk "BEGIN { print ${rate[$way]} / ${rate[$other]} }")"
        done
    done
}

# make_external WAY HOST: the way's server, behind the host's ext0.
make_external() {
    server[$1]=$id-$1-outside address[$1]=203.0.113.1
    namespace "${server[$1]}"
    ip -n "$2" link add ext0 up type veth peer name eth0 netns "${server[$1]}"
    ip -n "${server[$1]}" address add 203.0.113.1/24 dev eth0
    ip -n "${server[$1]}" link set eth0 up
}

make_translated() {
    make_external nat "$id-fab2"
    lab exec fab1 -- fabricctl apply --wait -f - >&2 <<'YAML'
kind: Gateway
domain: bench
name: out
spec: { router: core, mode: nat, nodes: [fab2], interface: ext0, nextHops: [203.0.113.1], snatAddresses: [203.0.113.10],
        addressPool: [203.0.113.16/28] }
---
kind: LoadBalancer
domain: bench
name: service
spec: { addresses: [10.20.2.100], ports: [{ port: 5201 }, { protocol: udp, port: 11111 }],
        backends: { addresses: [10.20.2.12] } }
YAML
    client+=([nat]=$id-client [balancer]=$id-client) server+=([balancer]=$id-server) address+=([balancer]=10.20.2.100)
    within 30 in_namespace "$id-client" ping -nq -c 1 -W 1 203.0.113.1 >/dev/null || die "the gateway does not forward"
}

# The first host filters statefully, as Fabric does. The second routes and masquerades.
make_bridge_nat() {
    local first=$id-bridge_nat-h1 second=$id-bridge_nat-h2
    make_bridges bridge_nat 13
    make_external bridge_nat "$second"
    ip -n "$second" address add 10.0.0.254/24 dev br0
    ip -n "$second" address add 203.0.113.10/24 dev ext0
    ip -n "$id-bridge_nat-w1" route add default via 10.0.0.254
    bridge_rules "$first" 1
    bridge_rules "$second" 0
    in_namespace "$second" sysctl -qw net.ipv4.ip_forward=1
    in_namespace "$first" nft 'table ip bench { chain forward { type filter hook forward priority 0; policy drop;
        ct state established,related accept; ip saddr 10.0.0.1 accept; }; }'
    in_namespace "$second" nft 'table ip bench { chain out { type nat hook postrouting priority 100;
        oifname ext0 snat to 203.0.113.10; }; }'
}
