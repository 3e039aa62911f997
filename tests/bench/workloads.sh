# shellcheck shell=bash
# tests/bench.sh workloads: live migration, address failover, DHCP, DNS, CNI and large applies in a lab of three hosts.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly WORKLOAD_GOALS=(
    'migration_ms <= 100 standby migration: first frame until all probe flows answer, ms'
    'migration_lost <= 0 standby migration: TCP connections lost in all rounds'
    'failover_ms <= 1000 failover: gratuitous ARP to first routed reply, ms'
    'dhcp_ms <= 5 DHCP: DISCOVER to ACK, p99, ms'
    'dns_fabric - - DNS: Fabric, queries/s'
    'dns_dnsmasq - - DNS: dnsmasq as a workload on the same host, queries/s'
    'dns_ratio >= 1 DNS: Fabric / dnsmasq'
    'dns_fabric_lost - - DNS: Fabric, queries lost'
    'dns_dnsmasq_lost - - DNS: dnsmasq, queries lost'
    'cni_ms <= 100 CNI: ADD, p99, ms'
    'apply_tenth_s <= 1 apply --wait: a tenth of --objects endpoints, s'
    'apply_all_s <= 12 apply --wait: --objects endpoints, s'
    'apply_mb <= 300 peak memory of the daemon that takes both, MB'
    'apply_other_ms <= 100 slowest apply to another domain meanwhile, ms'
)
readonly WORKLOAD_ROWS=(migration failover dhcp dns cni apply)
# Queries per second of one client, below the limit of 5,000 per endpoint. A client that catches up may still exceed it.
readonly DNS_CLIENT_RATE=4500

workloads_usage() {
    cat <<'USAGE'
usage: tests/bench.sh workloads [--rounds 3] [--seconds 5] [--rows ROW,…] [--json FILE] [--markdown FILE]
                                [--connections 10000] [--clients 32] [--endpoints 500] [--objects 100000]
Measures the services for VMs and containers, and prints the median of the rounds beside each goal.
--rows         only these: migration, failover, dhcp, dns, cni, apply (one round)
--seconds      duration of a DHCP or DNS round
--connections  TCP connections of the migrating guest
--clients      endpoints that run dnsperf, at most 200
--endpoints    endpoints that are attached before CNI ADD is timed
--objects      endpoints in one apply
--json         all samples and verdicts; --markdown: the table
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

workloads() {
    local json='' markdown='' rows='' connections=10000 clients=32 endpoints=500 objects=100000 row
    rounds=3 seconds=5
    while (($#)); do
        case $1 in
            --rows | --json | --markdown) need_value "$@" ;;
            --rounds | --seconds | --connections | --clients | --endpoints | --objects)
                [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || usage_error "$1 takes a number from 1"
                ;;
            -h | --help) workloads_usage && return 0 ;;
            *) workloads_usage >&2 && usage_error "unknown argument $1" ;;
        esac
        printf -v "${1#--}" %s "$2"
        shift 2
    done
    ((clients <= 200)) || usage_error "--clients takes at most 200"
    for row in ${rows//,/ }; do
        [[ " ${WORKLOAD_ROWS[*]} " == *" $row "* ]] || usage_error "--rows takes ${WORKLOAD_ROWS[*]}, not $row"
    done
    need_root "$0"
    "$repo/deploy/setup.sh" --for bench
    trap workloads_clean_up EXIT
    build_tools
    lab up --hosts 3 >&2
    ! wants migration || measure_workload migration --size "$connections"
    ! wants failover || measure_workload failover
    ! wants dhcp || measure_workload dhcp --size $((seconds * 45))
    ! wants dns || measure_dns
    ! wants cni || measure_workload cni --size "$endpoints"
    ! wants apply || measure_apply
    report_goals "{\"connections\": $connections, \"clients\": $clients, \"endpoints\": $endpoints, \"objects\": $objects}" \
        "${WORKLOAD_GOALS[@]}"
}

# An interrupted fabric-load leaves its namespaces behind.
workloads_clean_up() {
    local path
    clean_up
    for path in "/run/netns/$id"-*; do
        [[ ! -e $path ]] || ip netns delete "${path##*/}"
    done
}

# measure_workload ROW [OPTION…]
measure_workload() {
    say "measuring $1"
    "$load_tool" workloads "$@" --lab "$id" --rounds "$rounds" >>"$samples" || die "the row $1 failed"
}

measure_dns() {
    local round fabric dnsmasq
    say "measuring dns"
    make_dns_domain
    nsenter --net="/run/netns/$id-dns-0" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file --no-resolv \
        --no-hosts --user=root --addn-hosts="$samples.hosts" --log-facility=- 2>"$samples.dnsmasq" &
    servers+=("$!")
    within 10 grep -q ' read ' "$samples.dnsmasq" || die "dnsmasq did not start: $(<"$samples.dnsmasq")"
    for ((round = 1; round <= rounds; round++)); do
        fabric=$(dns_rate fabric 10.1.0.1)
        dnsmasq=$(dns_rate dnsmasq 10.1.0.10)
        state_sample dns_ratio "$(jq -n "$fabric / $dnsmasq")"
    done
    stop_servers
}

# Endpoint 0 runs dnsmasq and the others run dnsperf. Both servers know the same names.
make_dns_domain() {
    local n
    {
        printf '{kind: Domain, name: dns, spec: {defaultPolicy: allow}}\n---\n'
        printf '{kind: Network, domain: dns, name: lan, spec: {subnets: [10.1.0.0/24], dns: {enabled: true}}}\n'
        for ((n = 0; n <= clients; n++)); do
            printf -- '---\n{kind: Endpoint, domain: dns, name: e-%d, spec: {network: lan, addresses: [10.1.0.%d]}}\n' \
                "$n" $((10 + n))
            echo "10.1.0.$((10 + n)) e-$n.dns.internal" >>"$samples.hosts"
            echo "e-$n.dns.internal A" >>"$samples.queries"
        done
    } >"$samples.domain"
    lab exec fab1 -- fabricctl apply --wait -f "$samples.domain" >/dev/null
    for ((n = 0; n <= clients; n++)); do
        namespace "$id-dns-$n"
        lab exec fab1 -- fabricctl endpoint attach "dns/e-$n" --netns "$id-dns-$n" >/dev/null
    done
}

# dns_rate NAME ADDRESS: records and prints the successful queries per second of all clients together.
dns_rate() {
    local n rate lost began=$EPOCHREALTIME
    for ((n = 1; n <= clients; n++)); do
        in_namespace "$id-dns-$n" dnsperf -s "$2" -d "$samples.queries" -l "$seconds" -Q "$DNS_CLIENT_RATE" -q 4 -t 0.5 \
            >"$samples.dnsperf-$n" &
    done
    wait
    read -r rate lost < <(awk -v began="$began" -v ended="$EPOCHREALTIME" '
        $3 == "NOERROR" { good += $4 } /Queries lost:/ { lost += $3 }
        END { printf "%d %d\n", good / (ended - began), lost }' "$samples".dnsperf-*)
    ((rate > 0)) || die "$1 answered no query"
    ((rate < clients * DNS_CLIENT_RATE * 9 / 10)) || say "the clients limit the rate of $1: raise --clients"
    state_sample "dns_$1" "$rate"
    state_sample "dns_$1_lost" "$lost"
    echo "$rate"
}
