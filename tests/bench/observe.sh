# shellcheck shell=bash
# tests/bench.sh observe: the time of a trace, and the flow log under load.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly OBSERVE_GOALS=(
    'trace_ms <= 300 fabricctl trace at 10,000 endpoints, ms'
    'log_rate - - new TCP connections with the flow log on both hosts, 1/s'
    'log_ratio >= 0.85 the same / without the log'
    'log_missing <= 0 their open and close records: expected minus written'
    'udp_rate >= 19900 new UDP flows, paced at 20,000, 1/s'
    'udp_missing <= 0 their open records: expected minus written'
    'log_lost <= 0 records counted as lost'
)

observe_usage() {
    cat <<'USAGE'
usage: tests/bench.sh observe [--rounds 3] [--seconds 12] [--rows trace,log] [--json FILE] [--markdown FILE]
Measures traces and the flow log, and prints the median of the rounds beside each goal.
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

observe() {
    local json='' markdown='' rows=''
    # A round includes one of the log's scans.
    rounds=3 seconds=12
    prepare_rows observe 'trace log' "$@"
    build_tools
    measure_rows observe trace log
    report_goals "{\"seconds\": $seconds}" "${OBSERVE_GOALS[@]}"
}

observe_trace() {
    local round began
    make_fabric_routed
    timed_apply bench 10000 10.0.0.0/16
    for ((round = 1; round <= rounds; round++)); do
        began=$EPOCHREALTIME
        "$(tool fabricctl)" --api "unix:$(api_of fab1)" trace bench/client bench/server tcp/11113 >/dev/null
        state_sample trace_ms "$(jq -n "($EPOCHREALTIME - $began) * 1000")"
    done
}

# A second lab has no flow log.
observe_log() {
    local name host
    make_fabric_routed
    id=$id-p make_fabric_routed unlogged
    start_servers fabric unlogged
    for name in "$id" "$id-p"; do
        id=$name lab exec fab1 -- fabricctl apply --wait -f - <<<'{kind: Domain, name: bench, spec: {defaultPolicy: allow}}' >&2
    done
    for host in fab1 fab2; do
        printf '[flow_log]\npath = "%s"\nmax_size = "4 GiB"\n' "$samples.$host" >>"/run/fabric-lab/$id/$host/config.toml"
        lab stop "$host" >&2
        lab start "$host" >&2
    done
    log_connections
    log_udp_flows
    state_sample log_lost "$(for host in fab1 fab2; do curl -fsS --unix-socket "$(api_of "$host")" http://localhost/metrics; done |
        awk '$1 == "fabric_flow_log_lost_total" { sum += $2 } END { print sum }')"
}

# Odd rounds measure the lab without the log first, and even rounds last.
log_connections() {
    local round without rate opened lines
    for ((round = 1; round <= rounds; round++)); do
        ((round % 2 == 0)) || without=$(connections unlogged)
        opened=$(active_opens)
        rate=$(connections fabric)
        opened=$(($(active_opens) - opened))
        sleep 3
        lines=$(cat "$samples".fab[12] | grep -cE '^\{"event":"(open|close)"')
        rm "$samples".fab[12]
        ((round % 2 == 1)) || without=$(connections unlogged)
        state_sample log_rate "$rate"
        state_sample log_ratio "$(jq -n "$rate / $without")"
        state_sample log_missing $((4 * opened - lines))
    done
}

log_udp_flows() {
    local round
    for ((round = 1; round <= rounds; round++)); do
        state_sample udp_rate "$(udp_flows "$round")"
        sleep 3
        state_sample udp_missing $((2 * 20000 * seconds - $(cat "$samples".fab[12] | grep -c '^{"event":"open"')))
        rm "$samples".fab[12]
    done
}

# The connections that the client's kernel has opened.
active_opens() {
    in_namespace "$id-client" nstat -asz TcpActiveOpens | awk '$1 == "TcpActiveOpens" { print $2 }'
}

# udp_flows ROUND: sends 20,000 datagrams per second, each of a new flow, and prints the rate.
udp_flows() {
    in_namespace "$id-client" python3 - "${address[fabric]}" "$seconds" "$1" <<'PYTHON'
import socket, sys, time
server, seconds, began = sys.argv[1], int(sys.argv[2]), time.monotonic()
for second in range(seconds):
    sender = socket.socket(type=socket.SOCK_DGRAM)
    sender.bind(("", 1024 + int(sys.argv[3]) * seconds + second))
    for n in range(20000):
        if n % 200 == 0:
            time.sleep(max(0, began + second + n / 20000 - time.monotonic()))
        sender.sendto(b"?", (server, 20000 + n))
print(20000 * seconds / (time.monotonic() - began))
PYTHON
}
