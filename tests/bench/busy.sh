# shellcheck shell=bash
# tests/bench.sh busy: many active flows, many clients, and a web server. busy.c generates the load of the first two.
# In the rows "clients" and "nginx", the clients are outside, behind the second host, and the backend is on the first.
#
#   external    through an external load balancer     bridge_nat  through nftables DNAT, a bridge and a vxlan device
#
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly BUSY_GOALS=(
    'flows_us:fabric - - routed UDP round trip with 500 flows, CPU microseconds'
    'flows:fabric <= 1.25 the same with 200,000 flows / with 500'
    'flows_lost:fabric <= 0 routed round trips lost, all rounds'
    'flows_us:balancer - - load-balanced UDP round trip with 500 flows, CPU microseconds'
    'flows:balancer <= 1.25 the same with 200,000 flows / with 500'
    'flows_lost:balancer <= 0 load-balanced round trips lost, all rounds'
    'many_clients:external - - new connections from 10,000 clients to a load balancer, 1/s'
    'many_clients:external/single - - the same / from one client'
    'many_clients:external/bridge_nat - - the same / bridge+vxlan+nftables DNAT'
    'clients_errors:external <= 0 connections that fail or stall for 0.5 s, all rounds'
    'clients_errors:bridge_nat - - the same with nftables'
    'http_keep_alive:external - - nginx behind a load balancer, keep-alive, requests/s'
    'http_keep_alive:external/bridge_nat - - the same / bridge+vxlan+nftables DNAT'
    'http_close:external - - nginx behind a load balancer, Connection: close, requests/s'
    'http_close:external/bridge_nat - - the same / bridge+vxlan+nftables DNAT'
    'nginx_errors:external <= 0 socket errors, HTTP errors and SYN retransmissions, all rounds'
    'nginx_errors:bridge_nat - - the same with nftables'
)
readonly BUSY_ROWS=(flows clients nginx)

busy_usage() {
    cat <<'USAGE'
usage: tests/bench.sh busy [--rounds 5] [--seconds 2] [--rows ROW,…] [--json FILE] [--markdown FILE]
Measures busy hosts in alternating samples, and prints the median of the rounds beside each goal.
--rows     only these: flows, 200,000 active UDP flows; clients, 10,000 outside addresses; nginx, under wrk.
           The row flows stops after 100 lost round trips, and may then have no ratio
--seconds  duration of a sample of nginx or clients. The latter also lasts at least 10,000 connections
--json     all samples and verdicts; --markdown: the table
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

busy_hosts() {
    local json='' markdown='' rows=''
    rounds=5 seconds=2
    prepare_rows busy "${BUSY_ROWS[*]}" "$@"
    build_tools
    gcc -O2 -Wall -o "$samples.busy" "$repo/tests/bench/busy.c"
    measure_rows busy "${BUSY_ROWS[@]}"
    report_goals "{\"seconds\": $seconds}" "${BUSY_GOALS[@]}"
}

# Each way gets its own lab, so that the tables hold only its flows.
busy_flows() {
    local way
    for way in fabric balancer; do
        make_large_hosts
        taskset -c 0 "$samples.busy" flows "${address[$way]}" "$rounds" "/run/netns/$id-"{client,server} |
            sed "s/ /:$way /" >>"$samples"
        unmake_ways
    done
}

# A load balancer has at most 64 ports, so eight of them share the 400 ports of busy.c.
make_large_hosts() {
    local host
    make_fabric_routed
    for host in fab1 fab2; do
        sed -i '/^\[datapath\]/a connections = 1048576' "/run/fabric-lab/$id/$host/config.toml"
        lab stop "$host" >&2
        lab start "$host" >&2
    done
    make_translated
    jq -nr '{kind: "SecurityPolicy", domain: "bench", name: "flows", spec: {appliesTo: {matchLabels: {app: "server"}},
            ingress: [{action: "allow", protocol: "udp", ports: ["6000-6399"]}]}},
        (range(6000; 6400; 50) | {kind: "LoadBalancer", domain: "bench", name: "flows-\(.)", spec: {
            addresses: ["10.20.2.100"], ports: [{protocol: "udp", port: range(.; . + 50)}], backends: {addresses: ["10.20.2.12"]}}})
        | "---\n\(.)"' | lab exec fab1 -- fabricctl apply --wait -f - >&2
}

busy_clients() {
    local round way
    make_inbound
    for way in external bridge_nat; do
        ip -n "${client[$way]}" route add local 198.18.0.0/16 dev lo
        # Like a router, the namespace must not use its clients' addresses in ARP requests.
        in_namespace "${client[$way]}" sysctl -qw net.ipv4.conf.eth0.arp_announce=2
        serve_backend "$way" "$load_tool" serve --listen 0.0.0.0:80
    done
    for ((round = 1; round <= rounds; round++)); do
        compare_ways "$round" many_clients single external bridge_nat
    done
    sum_errors clients
}

# many_clients WAY|single: connections per second. "single" is the way external with one client.
many_clients() {
    local way=$1 count=10000 result
    [[ $way != single ]] || way=external count=1
    result=$(from_client "$way" "$samples.busy" clients "${address[$way]}" "$seconds" "$count") || return
    echo "${result#* }" >>"$samples.errors-$way"
    echo "${result% *}"
}

busy_nginx() {
    local round way
    make_inbound
    echo 'daemon off; master_process off; events {} http { access_log off; keepalive_requests 1000000;
        server { listen 80; return 200 ok; } }' >"$samples.nginx"
    for way in external bridge_nat; do
        serve_backend "$way" nginx -e stderr -c "$samples.nginx" -g "pid $samples.$way.pid;"
    done
    for ((round = 1; round <= rounds; round++)); do
        compare_ways "$round" http_keep_alive external bridge_nat
        compare_ways "$round" http_close external bridge_nat
    done
    for way in external bridge_nat; do
        syn_retransmissions "$way" >>"$samples.errors-$way"
    done
    sum_errors nginx
}

http_keep_alive() { http_requests "$1" keep-alive; }
http_close() { http_requests "$1" close; }

# http_requests WAY CONNECTION-HEADER: requests per second.
http_requests() {
    from_client "$1" wrk -t 1 -c 64 -d "$seconds" --timeout 1 -H "Connection: $2" "http://${address[$1]}/" |
        awk -v file="$samples.errors-$1" '/Socket errors/ { print $4 + $6 + $8 + $10 >>file }
            /Non-2xx/ { print $NF >>file } /^Requests\/sec/ { print $2 }'
}

# sum_errors ROW: a median would hide the errors of a single round.
sum_errors() {
    local way
    for way in external bridge_nat; do
        state_sample "$1_errors:$way" "$(jq -s add "$samples.errors-$way")"
        rm "$samples.errors-$way"
    done
}

# The ways nat and bridge_nat of translation.sh in reverse: their clients are the backends.
make_inbound() {
    make_fabric_routed
    make_translated
    lab exec fab1 -- fabricctl apply --wait -f - >&2 <<'YAML'
kind: SecurityPolicy
domain: bench
name: web
spec: { appliesTo: { matchLabels: { app: client } }, ingress: [{ action: allow, protocol: tcp, ports: [80] }] }
---
kind: LoadBalancer
domain: bench
name: web
spec: { addresses: [203.0.113.20], ports: [{ port: 80 }], backends: { addresses: [10.20.1.11] } }
YAML
    make_bridge_nat
    ip -n "$id-bridge_nat-h2" route add default via 203.0.113.1
    in_namespace "$id-bridge_nat-h1" nft add rule ip bench forward ip daddr 10.0.0.1 tcp dport 80 accept
    in_namespace "$id-bridge_nat-h2" nft 'table ip bench { chain web { type nat hook prerouting priority -100;
        ip daddr 203.0.113.10 tcp dport 80 dnat to 10.0.0.1; }; }'
    client+=([external]=${server[nat]} [bridge_nat]=${server[bridge_nat]})
    server+=([external]=$id-client [bridge_nat]=$id-bridge_nat-w1)
    address+=([external]=203.0.113.20 [bridge_nat]=203.0.113.10)
}

# serve_backend WAY COMMAND…: returns when the client reaches it. Each attempt ends before it would retransmit its SYN.
serve_backend() {
    serve "$@"
    within 20 from_client "$1" timeout 0.5 bash -c ": </dev/tcp/${address[$1]}/80" 2>/dev/null ||
        die "the backend of $1 does not answer"
}
