# shellcheck shell=bash
# tests/bench.sh services: the cost of NAT and load balancing, failover, health checks, and 1,000 load balancers.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly SERVICE_GOALS=(
    'tcp_stream:nat/fabric >= 0.97 one TCP flow: NAT / routed'
    'tcp_stream:balancer/fabric >= 0.97 one TCP flow: load balancer / routed'
    'udp_64_byte_packets:nat/fabric >= 0.97 64-byte UDP: NAT / routed'
    'udp_64_byte_packets:balancer/fabric >= 0.97 64-byte UDP: load balancer / routed'
    'udp_64_byte_packets:nat/bridge_nat >= 2.0 64-byte UDP: NAT / bridge+vxlan+nftables NAT'
    'connections:nat/bridge_nat >= 1.2 new connections: NAT / bridge+vxlan+nftables NAT'
    'udp_64_byte_packets:nat - - 64-byte UDP through NAT, packets/s'
    'connections:nat - - new connections through NAT, 1/s'
    'syn_retransmissions <= 0 SYN retransmissions through NAT, all rounds'
    'dns_rate >= 4950 DNS through NAT, 5,000 queries/s from new ports: answers/s'
    'dns_lost <= 0 the same: lost queries, all rounds'
    'pause_s <= 1 longest pause when the gateway node is powered off, s'
    'health_s <= 3 last new connection to a silent backend, 1 s interval, s'
    'scale_s <= 1 1,000 services with 100 backends: applied and programmed, s'
    'scale_mb <= 32 1,000 services with 100 backends: map memory, MB'
)
readonly SERVICE_ROWS=(traffic dns health failover scale)

services_usage() {
    cat <<'USAGE'
usage: tests/bench.sh services [--rounds 5] [--seconds 1] [--rows ROW,…] [--json FILE] [--markdown FILE]
Measures gateways and load balancers, and prints the median of the rounds beside each goal.
--rows     only these: traffic, dns, health, failover, scale (which runs once)
--seconds  duration of a traffic sample
--json     all samples and verdicts; --markdown: the table
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

services() {
    local json='' markdown='' rows=''
    rounds=5 seconds=1
    prepare_rows services "${SERVICE_ROWS[*]}" "$@"
    build_tools
    measure_rows services "${SERVICE_ROWS[@]}"
    report_goals "{\"seconds\": $seconds}" "${SERVICE_GOALS[@]}"
}

# The backend drops all packets, so that its checks must time out.
services_health() {
    local round began last attempt
    lab up >&2
    for ((round = 1; round <= rounds; round++)); do
        within 30 balanced_to green-web-2 || die "the backend gets no connection"
        # Spreads the failures over the check interval.
        sleep "$(jq -n "$round / $rounds")"
        in_namespace "$id-green-web-2" nft 'table ip dead { chain input { type filter hook input priority 0; policy drop; }; }'
        began=${EPOCHREALTIME/./} last=$began
        while attempt=${EPOCHREALTIME/./} && ((attempt - last < 1000000)); do
            balanced_to green-web-3 || last=$attempt
            ((last - began < 30000000)) || die "the dead backend still gets connections after 30 s"
        done
        state_sample health_s "$((last - began))e-6"
        in_namespace "$id-green-web-2" nft delete table ip dead
    done
}

balanced_to() {
    [[ $(in_namespace "$id-outside" curl -q -fs --noproxy '*' --connect-timeout 0.05 -m 1 http://203.0.113.20) == "$1 "* ]]
}

services_failover() {
    local round
    lab up >&2
    for ((round = 1; round <= rounds; round++)); do
        within 30 gateway_is fab1 || die "fab1 does not become active"
        in_namespace "$id-green-web-3" ping -nD -i 0.01 -w 4 203.0.113.1 >"$samples.ping" &
        within 3 grep -qs 'bytes from' "$samples.ping" || die "the outside does not answer"
        lab off fab1
        wait "$!" || true
        state_sample pause_s "$(longest_pause)"
        lab start fab1
    done
}

gateway_is() {
    [[ $(lab exec fab3 -- fabricctl get gateway out -d green -o json | jq -r .status.active) == "$1" ]]
}

# Each service leaves out another two of 102 endpoints, so that no two share a Maglev table.
services_scale() {
    local n began
    lab up --hosts 2 --empty >&2
    jq -nr '{kind: "Domain", name: "scale", spec: {defaultPolicy: "allow"}},
        {kind: "Network", domain: "scale", name: "lan", spec: {subnets: ["10.1.0.0/16"]}},
        (range(102) | {kind: "Endpoint", domain: "scale", name: "e-\(.)",
                       spec: {network: "lan", addresses: ["10.1.0.\(. + 10)"]}})
        | "---\n\(.)"' | lab exec fab1 -- fabricctl apply --wait -f - >/dev/null
    for n in {0..101}; do
        namespace "$id-e-$n"
        lab exec fab2 -- fabricctl endpoint attach "scale/e-$n" --netns "$id-e-$n" >/dev/null
    done
    jq -nr 'range(1000) | {kind: "LoadBalancer", domain: "scale", name: "s-\(.)", spec: {
            addresses: ["10.1.\(. / 250 + 1 | floor).\(. % 250 + 1)"], ports: [{port: 80}],
            backends: {addresses: ([range(102)] - [. % 50, (. / 50 + 50 | floor)] | map("10.1.0.\(. + 10)"))}}}
        | "---\n\(.)"' | split -d -a 1 -l 500 - "$samples.batch"
    began=${EPOCHREALTIME/./}
    for n in 0 1 2; do
        lab exec fab1 -- fabricctl apply -f "$samples.batch$n" >/dev/null
    done
    lab exec fab1 -- fabricctl apply --wait -f "$samples.batch3" >/dev/null
    state_sample scale_s "$((${EPOCHREALTIME/./} - began))e-6"
    (($(service_map dump SERVICES | jq length) == 1000)) || die "fab2 has not programmed 1,000 services"
    state_sample scale_mb "$(for n in SERVICES POOLS BACKENDS; do service_map show "$n"; done |
        jq -s 'map(.bytes_memlock) | add / 1e6')"
}

# service_map show|dump NAME
service_map() {
    bpftool -j map "$1" pinned "$(find "/run/fabric-lab/$id/fab2/bpf" -name "$2")"
}
