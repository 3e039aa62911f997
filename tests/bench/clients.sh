# shellcheck shell=bash
# Sub-second traffic samples for `tests/bench.sh datapath`. The load generators run for whole seconds, and sockperf needs two
# more to start. So each way's client keeps running, suspended between samples, and the server's kernel counts what arrives.
# shellcheck disable=SC2154 # set by bench.sh and the files beside this one

declare -A client_pid=()

# start_clients ROW LIFETIME WAY…: returns when each client has sent traffic and is suspended.
start_clients() {
    local row=$1 way
    local -A before=()
    for way in "${@:3}"; do
        before[$way]=$(arrived "$row" "$way")
        exec_client "$row" "$2" "$way" </dev/null >/dev/null &
        client_pid[$way]=$!
        disown
    done
    for way in "${@:3}"; do
        # The margin exceeds what the clients send while they start. All start on one CPU, so the first wait is the longest.
        within 30 arrived_above "$row" "$way" $((before[$way] + 2000)) || die "$row over $way carries no traffic"
        kill -STOP "${client_pid[$way]}"
    done
}

# exec_client ROW LIFETIME WAY: sockperf allocates memory for its whole lifetime, so that cannot be unlimited.
exec_client() {
    local at=${address[$3]}
    local -a command
    case $1 in
        tcp_stream) command=(iperf3 -c "$at" -t "$2") ;;
        tcp_request_response) command=(sockperf ping-pong --tcp -i "$at" -p 11112 -m 64 -t "$2") ;;
        udp_request_response) command=(sockperf ping-pong -i "$at" -p 11111 -m 64 -t "$2") ;;
        udp_64_byte_packets | ebpf_time) command=(sockperf throughput -i "$at" -p 11111 -m 64 -t "$2") ;;
        connections) command=("$load_tool" connect --to "$at:11113" --seconds "$2") ;;
    esac
    exec setpriv --pdeathsig KILL nsenter --net="/run/netns/${client[$3]}" taskset -c 0 "${command[@]}"
}

stop_clients() {
    kill -KILL "${client_pid[@]}" 2>/dev/null || true
    client_pid=()
    # The servers take one client at a time, and must first notice that this one is gone.
    sleep 0.5
}

# run_client WAY: resumes the client for one sample, and prints the microseconds that it ran.
run_client() {
    local began=${EPOCHREALTIME/./}
    kill -CONT "${client_pid[$1]}" && sleep "$seconds" && kill -STOP "${client_pid[$1]}" &&
        echo $((${EPOCHREALTIME/./} - began))
}

# client_rate ROW WAY: the rate of one sample, and the machine's busy nanoseconds per $seconds.
client_rate() {
    local count cpu elapsed
    count=$(arrived "$@") cpu=$(busy)
    elapsed=$(run_client "$2") || return
    cpu=$(($(busy) - cpu)) count=$(($(arrived "$@") - count))
    ((count > 0)) && awk "BEGIN { printf \"%.1f %.0f\", $count * 1e6 / $elapsed, $cpu * $seconds * 1e6 / $elapsed }"
}

# arrived ROW WAY: the server's count of bits, requests, datagrams or connections.
arrived() {
    case $1 in
        tcp_stream) echo $(($(bytes_received "$2" 5201) * 8)) ;;
        tcp_request_response) echo $(($(bytes_received "$2" 11112) / 64)) ;;
        connections) in_namespace "${server[$2]}" nstat -asz TcpPassiveOpens | awk 'NR == 2 { print $2 }' ;;
        *) datagrams_in "${server[$2]}" ;;
    esac
}

arrived_above() {
    (($(arrived "$1" "$2") > $3))
}

# bytes_received WAY PORT: the sum over the server's established connections.
bytes_received() {
    in_namespace "${server[$1]}" ss -Hnti state established "sport = $2" |
        awk -F bytes_received: '{ sum += $2 } END { printf "%.0f", sum }'
}
