# shellcheck shell=bash
# tests/bench.sh fleet: many tenants, many hosts, and writes through etcd.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly FLEET_GOALS=(
    'endpoints_s - - 5 hosts: apply --wait of 6,000 endpoints of one tenant, s'
    'tenants_s - - 5 hosts: apply --wait of 1,000 tenants of 6 objects, s'
    'tenants_ratio <= 2 the same / the 6,000 endpoints'
    'tenfold_ratio <= 12 10,000 tenants / 1,000 tenants'
    'compiles <= 1 compiles for a new Network among 1,000 domains, busiest host'
    'admission_s - - dry run of 2,000 objects of each of 8 kinds in one domain, s'
    'admission_ratio <= 6 four times as many / that'
    'hosts_s - - 40 hosts: apply --wait of 1,000 tenants, s'
    'hosts_alarms <= 0 40 hosts: alarms and lost peers meanwhile'
    'hosts_cpu - - 40 hosts: idle CPU per daemon afterwards, % of a core'
    'hosts_mb - - 40 hosts: resident memory per daemon afterwards, MB'
    'peers_start_s - - 200 peers: from a simultaneous start until all see all, s'
    'peers_cpu_50 - - 50 peers: idle CPU per peer, % of a core'
    'peers_cpu_100 - - 100 peers: the same'
    'peers_cpu - - 200 peers: the same'
    'peers_cpu_ratio <= 1.25 200 peers / 50 peers'
    'peers_bytes_50 - - 50 peers: idle traffic per peer, bytes/s'
    'peers_bytes_100 - - 100 peers: the same'
    'peers_bytes - - 200 peers: the same'
    'peers_bytes_ratio <= 1.25 200 peers / 50 peers'
    'peers_mb - - 200 peers: resident memory per peer, MB'
    'peers_spread_ms - - 200 peers: a write is visible on all, ms'
    'peers_dead_s - - 200 peers: a killed peer is dead on all, s'
    'peers_false_deaths <= 0 200 peers: live peers declared dead'
    'plain_p99_ms - - a write without etcd, p99, ms'
    'etcd_p50_ms - - a write through three etcd members, median, ms'
    'etcd_p99_ms <= 20 the same, p99, ms'
)

fleet_usage() {
    cat <<'USAGE'
usage: tests/bench.sh fleet [--rows tenants,admission,hosts,peers,etcd] [--rounds 3] [--json FILE] [--markdown FILE]
Measures real daemons on this machine, and prints the median of the rounds beside each goal.
  tenants    1,000 and 10,000 tenants on 5 hosts
  admission  dry runs of many objects of every kind
  hosts      1,000 tenants on 40 hosts (one round; needs 12 GB of memory)
  peers      50, 100 and 200 members without a datapath, each a process (one round)
  etcd       writes with etcd as the store
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

fleet() {
    local json='' markdown='' rows=''
    rounds=3 seconds=10
    prepare_rows fleet 'tenants admission hosts peers etcd' "$@"
    build_tools
    measure_rows fleet tenants admission hosts peers etcd
    report_goals '{}' "${FLEET_GOALS[@]}"
}

# tenant_manifests COUNT
tenant_manifests() {
    awk -v count="$1" 'BEGIN {
        for (n = 0; n < count; n++) {
            printf "--- {kind: Domain, name: t-%d}\n", n
            printf "--- {kind: Network, domain: t-%d, name: front, spec: {subnets: [10.1.0.0/24]}}\n", n
            printf "--- {kind: Network, domain: t-%d, name: back, spec: {subnets: [10.2.0.0/24]}}\n", n
            printf "--- {kind: Router, domain: t-%d, name: core, spec: {networks: [front, back]}}\n", n
            printf "--- {kind: SecurityPolicy, domain: t-%d, name: out, spec: {appliesTo: {}, egress: [{action: allow}]}}\n", n
            printf "--- {kind: Endpoint, domain: t-%d, name: web, spec: {network: front, addresses: [10.1.0.10]}}\n", n
        }
    }'
}

# timed_load: applies the manifests on standard input, and prints the seconds until all hosts have them.
timed_load() {
    local began
    cat >"$samples.load"
    began=$EPOCHREALTIME
    lab exec fab1 -- fabricctl apply --wait -f "$samples.load" >/dev/null || die "the apply failed"
    jq -n "$EPOCHREALTIME - $began"
}

fresh_lab() {
    unmake_ways
    lab up --hosts "$1" --empty >&2
}

# daemon_get HOST PATH
daemon_get() {
    curl -fsS --unix-socket "$(api_of "$1")" "http://localhost$2"
}

# The number of compiles on each of five hosts, as a JSON list.
compile_counts() {
    local host
    for host in fab{1..5}; do
        daemon_get "$host" /metrics | awk '$1 == "fabric_compile_seconds_count" { print $2 }'
    done | jq -sc .
}

fleet_tenants() {
    local round one many tenfold before
    for ((round = 1; round <= rounds; round++)); do
        fresh_lab 5
        timed_apply one 6000
        one=$(awk '$1 == "apply_one_s" { last = $2 } END { print last }' "$samples")
        fresh_lab 5
        many=$(tenant_manifests 1000 | timed_load)
        before=$(compile_counts)
        timed_load <<<'{kind: Network, domain: t-500, name: new, spec: {subnets: [10.3.0.0/24]}}' >/dev/null
        state_sample compiles "$(jq -n "[$before, $(compile_counts)] | transpose | map(.[1] - .[0]) | max")"
        fresh_lab 5
        tenfold=$(tenant_manifests 10000 | timed_load)
        state_sample endpoints_s "$one"
        state_sample tenants_s "$many"
        state_sample tenants_ratio "$(jq -n "$many / $one")"
        state_sample tenfold_ratio "$(jq -n "$tenfold / $many")"
    done
}

# timed_dry_run COUNT: prints the seconds of a dry run of so many objects of each kind.
timed_dry_run() {
    local began
    awk -v count="$1" 'function object(kind, spec) { print "--- {kind: " kind ", domain: all, name: o-" n ", spec: {" spec "}}" }
    BEGIN {
        print "{kind: Domain, name: all}"
        for (n = 0; n < count; n++) {
            part = int(n / 256) "." n % 256; own = "o-" n; selector = "{matchLabels: {app: " own "}}"
            object("Network", "subnets: [10." part ".0/24]")
            object("Router", "networks: [" own "]")
            object("Endpoint", "network: " own ", addresses: [10." part ".10], labels: {app: " own "}")
            object("Gateway", "router: " own ", mode: nat, nodes: [fab1], interface: ext0, nextHops: [203.0.113.1], " \
                "snatAddresses: [11." part ".1], addressPool: [11." part ".16/28]")
            object("FloatingIP", "gateway: " own ", endpoint: " own)
            object("LoadBalancer", "addresses: [10." part ".200], ports: [{protocol: tcp, port: 80}], backends: {selector: " selector "}")
            object("SecurityPolicy", "appliesTo: " selector ", egress: [{action: allow}]")
            object("Chain", "appliesTo: " selector ", steps: [{function: builtin/rate-limit, config: {bitsPerSecond: 1000000}}]")
        }
    }' >"$samples.load"
    began=$EPOCHREALTIME
    lab exec fab1 -- fabricctl apply --dry-run -f "$samples.load" >/dev/null || die "the dry run failed"
    jq -n "$EPOCHREALTIME - $began"
}

fleet_admission() {
    local round few many
    fresh_lab 2
    for ((round = 1; round <= rounds; round++)); do
        few=$(timed_dry_run 2000)
        many=$(timed_dry_run 8000)
        state_sample admission_s "$few"
        state_sample admission_ratio "$(jq -n "$many / $few")"
    done
}

fleet_hosts() {
    local host pid before
    local -a hosts=(fab{1..40})
    fresh_lab ${#hosts[@]}
    tenant_manifests 1000 | timed_load >"$samples.seconds" &
    pid=$!
    while kill -0 "$pid" 2>/dev/null; do
        for host in fab1 fab2 fab20 fab40; do
            daemon_get "$host" /v1/status
        done
        sleep 2
    done >"$samples.status"
    wait "$pid"
    state_sample hosts_s "$(<"$samples.seconds")"
    for host in "${hosts[@]}"; do
        daemon_get "$host" /v1/status
    done >>"$samples.status"
    jq -r '.alarms[].name, "lost-" + .lost_peers[].name' "$samples.status" | sort -u | tee "$samples.alarms" >&2
    state_sample hosts_alarms "$(wc -l <"$samples.alarms")"
    sleep "$seconds"
    before=$(daemon_ticks fab20)
    sleep "$seconds"
    state_sample hosts_cpu "$(jq -n "($(daemon_ticks fab20) - $before) / $(getconf CLK_TCK) / $seconds * 100")"
    state_sample hosts_mb "$(($(daemon_memory fab20) / 1000000))"
}

fleet_peers() {
    local count
    local -a runs=()
    # The three clusters run side by side. Their clocks are slowed down until the machine counts as 20 cores, which the
    # handshakes of a simultaneous start need.
    for count in 50 100 200; do
        namespace "$id-peers$count"
        (in_namespace "$id-peers$count" faketime -m -f "+0 x$(jq -n "[$(nproc) / 20, 1] | min")" "$(tool fabric-peers)" "$count" |
            sed -u "s/ /_$count /; s/_200 / /" >>"$samples") &
        runs+=("$!")
    done
    for count in "${runs[@]}"; do
        wait "$count" || die "the peers failed"
    done
    for count in cpu bytes; do
        state_sample "peers_${count}_ratio" "$(awk -v name="peers_$count" '{ last[$1] = $2 } END { print last[name] / last[name "_50"] }' "$samples")"
    done
}

# write_times: the milliseconds of 1,000 writes in a row, spread over three hosts, as a sorted JSON list.
write_times() {
    local host n
    for host in fab1 fab2 fab3; do
        for ((n = 0; n < 334; n++)); do
            ((n == 0)) || echo next
            printf '%s\n' "url = http://localhost/v1/apply" "unix-socket = $(api_of "$host")" 'fail' 'output = /dev/null' \
                'write-out = "%{time_total}\n"' 'header = "Content-Type: application/yaml"' \
                "data = \"{kind: Domain, name: written, spec: {description: $host $n}}\""
        done | curl -sS --fail-early --config - || die "a write failed"
    done | jq -sc 'map(. * 1000) | sort'
}

fleet_etcd() {
    local round member host times cluster='' urls=''
    "$repo/deploy/setup.sh" --for tests
    fresh_lab 3
    for ((round = 1; round <= rounds; round++)); do
        state_sample plain_p99_ms "$(write_times | jq '.[length * 0.99 | floor]')"
    done
    ip -n "$id-underlay" address add 192.0.2.200/24 dev br0
    for member in 0 1 2; do
        cluster+=,m$member=http://192.0.2.200:238$member urls+="\"http://192.0.2.200:237$member\","
    done
    for member in 0 1 2; do
        nsenter --net="/run/netns/$id-underlay" etcd --name "m$member" --data-dir "$samples.etcd/$member" \
            --initial-cluster "${cluster#,}" --{listen,initial-advertise}-peer-urls="http://192.0.2.200:238$member" \
            --{listen,advertise}-client-urls="http://192.0.2.200:237$member" </dev/null &>/dev/null &
        servers+=("$!")
    done
    for host in fab1 fab2 fab3; do
        printf '[store]\netcd = [%s]\n' "$urls" >>"/run/fabric-lab/$id/$host/config.toml"
        lab stop "$host" >&2 && lab start "$host" >&2
    done
    for ((round = 1; round <= rounds; round++)); do
        times=$(write_times)
        state_sample etcd_p50_ms "$(jq '.[length / 2 | floor]' <<<"$times")"
        state_sample etcd_p99_ms "$(jq '.[length * 0.99 | floor]' <<<"$times")"
    done
}
