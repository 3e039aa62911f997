# shellcheck shell=bash
# tests/bench.sh datapath: the table of what the datapath is to cost. It measures and does not judge by its exit code.
#
# A round of a traffic row takes one short sample of each way, and the next round reverses the order. A ratio is the median
# of the rounds' ratios.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# row  states  ways  unit of value and of CPU time
readonly TRAFFIC=(
    'tcp_stream on,off,gro raw,minimal,fabric,bridge_vxlan bit/s byte'
    'tcp_request_response on raw,minimal,fabric,bridge_vxlan 1/s round-trip'
    'udp_request_response on raw,minimal,fabric,bridge_vxlan 1/s round-trip'
    'udp_64_byte_packets on raw,minimal,fabric,bridge_nft 1/s packet'
    'connections on raw,minimal,fabric,bridge_nft 1/s connection'
)

# row state  numerator/denominator  at-least aim  what; without an aim it is there to compare with
readonly AIMS=(
    'tcp_stream on fabric/minimal 0.95 1.0 one TCP flow / minimal program'
    'tcp_stream off fabric/minimal 0.95 1.0 one TCP flow / minimal program'
    'tcp_stream gro fabric/minimal 0.95 1.0 one TCP flow / minimal program'
    'tcp_stream on fabric/raw 0.85 0.95 one TCP flow / raw'
    'tcp_stream off fabric/raw 0.85 0.95 one TCP flow / raw'
    'tcp_stream gro fabric/bridge_vxlan 1.0 1.2 one TCP flow / bridge+vxlan'
    'tcp_stream on minimal/raw - - one TCP flow: minimal program / raw'
    'tcp_stream off minimal/raw - - one TCP flow: minimal program / raw'
    'tcp_request_response on fabric/raw 0.75 0.90 TCP request-response / raw'
    'tcp_request_response on fabric/minimal - - TCP request-response / minimal program'
    'udp_request_response on fabric/raw 0.75 0.90 UDP request-response / raw'
    'udp_request_response on fabric/minimal - - UDP request-response / minimal program'
    'udp_64_byte_packets on fabric/raw 0.70 0.85 64-byte UDP received / raw'
    'udp_64_byte_packets on fabric/minimal - - 64-byte UDP received / minimal program'
    'udp_64_byte_packets on fabric/bridge_nft 1.3 2.3 64-byte UDP received / bridge+vxlan+nftables'
    'connections on fabric/raw 0.60 0.75 new connections / raw'
    'connections on fabric/minimal - - new connections / minimal program'
    'connections on fabric/bridge_nft - 1.4 new connections / bridge+vxlan+nftables'
    'ebpf_send on fabric/minimal 1.6 1.15 eBPF time per packet sent / minimal program (less is better)'
    'ebpf_receive on fabric/minimal 1.6 1.25 eBPF time per packet received / minimal program (less is better)'
    'ebpf_send on fabric/previous 1.03 1.0 eBPF time per packet sent / previous release (less)'
    'ebpf_receive on fabric/previous 1.03 1.0 eBPF time per packet received / previous release (less)'
    'connections on fabric/previous 1.0 1.0 new connections / previous release'
    'functions on flow/none 1.1 1.0 eBPF time per packet sent with 8 per-flow functions / none (less)'
    'functions on each 20 5 nanoseconds for each per-packet function (less)'
    'slow_share - fabric 5 1 percent of packets decided by the slow path at 30 changes/s (less)'
    'changes_cpu - fabric 30 10 percent of a CPU for the daemon at 30 changes/s (less)'
    'memory - fabric - - bytes of the whole daemon for an endpoint elsewhere'
    'load_seconds - fabric 2 0.5 seconds to load 100,000 endpoints (less)'
    'attach_seconds - fabric 10 3 seconds to make and attach 500 interfaces (less)'
    'boot_seconds - fabric - - seconds until 500 interfaces are taken over after a restart'
    'bytes_per_endpoint - fabric 2048 1024 bytes of the datapath for an endpoint elsewhere, of 100,000 (less)'
    'core_percent - fabric 30 10 percent of a CPU for the datapath at 30 changes/s in 100,000 endpoints (less)'
    'first_packet - fabric 500 50 milliseconds from API call to first packet elsewhere, p99 (less)'
)

datapath_usage() {
    cat <<'USAGE'
usage: tests/bench.sh datapath [--rounds 100] [--seconds 0.2] [--rows ROW,…] [--states on,off,gro]
                                [--endpoints 10000] [--json FILE] [--markdown FILE]
Compares the fabric (routed, behind stateful rules) with a raw veth, the least eBPF program that tunnels, and the kernel's
bridge and vxlan device without and with nftables, in turns in one run. Prints ratios (medians of the rounds' ratios)
with 95 % confidence intervals beside the goals, and medians with CPU time per byte, round trip, packet or connection.
Fabric's domain also has a gateway and a load balancer, which the traffic does not use.
--seconds  duration of a sample. The row functions rounds it up to whole seconds, and takes at most 15 rounds
--rows     only these: tcp_stream tcp_request_response udp_request_response udp_64_byte_packets connections ebpf_time
           functions fleet scale (scale: 100,000 endpoints and 500 interfaces; functions: third-party ones that do nothing; fleet: what changes cost on three hosts in a domain of --endpoints endpoints, after all rounds)
--states   every row of traffic in these states of offloads, which otherwise only tcp_stream is: on, off, gro (the sender's TSO
           and GSO off, the receiver's GRO on)
--json     all samples, medians and verdicts; --markdown: the table of ratios as BENCHMARKS.md has it
Exit code 0 also where an aim is missed. Environment: FABRIC_BIN=DIR uses built binaries; FABRIC_PREVIOUS=DIR also
measures the release that tests/previous.sh built there.
USAGE
}

datapath() {
    local json='' markdown='' rows='' states=''
    rounds=100 seconds=0.2 endpoints=10000
    while (($#)); do
        case $1 in
            --rounds) need_value "$@" && rounds=$2 && shift 2 ;;
            --seconds) need_value "$@" && seconds=$2 && shift 2 ;;
            --json) need_value "$@" && json=$2 && shift 2 ;;
            --markdown) need_value "$@" && markdown=$2 && shift 2 ;;
            --endpoints) need_value "$@" && endpoints=$2 && shift 2 ;;
            --rows) need_value "$@" && rows=$2 && shift 2 ;;
            --states) need_value "$@" && states=$2 && shift 2 ;;
            -h | --help) datapath_usage && return 0 ;;
            *) datapath_usage >&2 && usage_error "unknown argument $1" ;;
        esac
    done
    [[ $seconds =~ ^(0|[1-9][0-9]*)(\.[0-9]+)?$ && $seconds == *[1-9]* ]] || usage_error "--seconds takes a number above 0"
    seconds=1 need_numbers
    [[ $endpoints =~ ^[1-9][0-9]{0,3}$|^[1-4]0000$ ]] || usage_error "--endpoints takes a number from 1 to 10000, or 20000, 30000, 40000"
    plan "$rows" "$states"
    need_root "$0"
    "$repo/deploy/setup.sh" --for bench
    build_tools
    trap clean_up EXIT
    make_ways
    prepare_functions
    measure_datapath
    [[ -z $with_functions ]] || measure_functions
    [[ -z $with_fleet ]] || measure_changes "$endpoints" 100 20
    [[ -z $with_scale ]] || measure_scale
    datapath_report >"$samples.json"
    datapath_table <"$samples.json"
    [[ -z $markdown ]] || datapath_markdown <"$samples.json" >"$markdown"
    keep_report "$json"
}

# Steps of a round, as "row state way…", and the ways they need.
declare -a steps=() needed=()

plan() {
    local wanted_rows=$1 wanted_states=$2 spec row states ways way state
    steps=() needed=()
    for spec in "${TRAFFIC[@]}" 'ebpf_time on minimal,fabric'; do
        read -r row states ways _ <<<"$spec"
        [[ -z $wanted_rows || ,$wanted_rows, == *,$row,* ]] || continue
        for state in $(tr ',' ' ' <<<"${wanted_states:-$states}"); do
            [[ $state =~ ^(on|off|gro)$ ]] || usage_error "--states takes on, off and gro, not $state"
            steps+=("$row $state ${ways//,/ }${FABRIC_PREVIOUS:+ previous}")
            for way in ${ways//,/ } ${FABRIC_PREVIOUS:+previous}; do
                [[ " ${needed[*]} " == *" $way "* ]] || needed+=("$way")
            done
        done
    done
    with_fleet='' with_functions='' with_scale=''
    [[ -n $wanted_rows && ,$wanted_rows, != *,scale,* ]] || with_scale=yes
    [[ -n $wanted_rows && ,$wanted_rows, != *,fleet,* ]] || with_fleet=yes
    [[ -n $wanted_rows && ,$wanted_rows, != *,functions,* ]] || with_functions=yes
    [[ -n $with_fleet$with_functions$with_scale ]] || ((${#steps[@]})) || usage_error "--rows names no row there is; see --help"
}

prepare_functions() {
    [[ -n $with_functions ]] || return 0
    have_functions || { say "this build loads no functions" && with_functions='' && return 0; }
    make_function
}

make_ways() {
    local way
    [[ -n ${needed[*]}$with_functions ]] || return 0
    make_fabric_routed
    make_translated
    for way in "${needed[@]}"; do
        [[ $way == fabric ]] || "make_$way"
    done
    [[ " ${needed[*]} " == *" fabric "* ]] || needed+=(fabric)
    start_servers "${needed[@]}"
}

# Rows take turns in series of a few rounds, so that each row's samples come from several flows and from the whole run.
measure_datapath() {
    local length first last step
    ((${#steps[@]})) || return 0
    length=$(jq -n "[2 / $seconds | ceil, 10] | min")
    for ((first = 1; first <= rounds; first += length)); do
        last=$((first + length > rounds ? rounds : first + length - 1))
        say "rounds $first to $last of $rounds"
        for step in "${steps[@]}"; do
            # shellcheck disable=SC2086 # several words
            measure_series "$first" "$last" $step
        done
    done
}

# measure_series FIRST-ROUND LAST-ROUND ROW STATE WAY…
measure_series() {
    local row=$3 state=$4 round way order lifetime
    for way in "${@:5}"; do
        offload "$way" "$state"
    done
    lifetime=$(jq -n "($2 - $1 + 1) * ($# - 4) * ($seconds + 0.2) + 15 | ceil")
    start_clients "$row" "$lifetime" "${@:5}"
    for ((round = $1; round <= $2; round++)); do
        order=tac
        ((round % 2 == 0)) || order='cat'
        for way in $(printf '%s\n' "${@:5}" | "$order"); do
            ! sample "$round" "$row" "$state" "$way" || continue
            # On a slow machine, the series outlasts its clients.
            say "$row over $way ($state) stalled or ended; restarting the clients"
            stop_clients
            start_clients "$row" "$lifetime" "${@:5}"
            within 5 sample "$round" "$row" "$state" "$way" || die "$row over $way ($state) gave no number"
        done
    done
    stop_clients
}

# sample ROUND ROW STATE WAY: one line "round row state way value busy-nanoseconds" for each number. Fails if no traffic arrived.
sample() {
    local round=$1 row=$2 state=$3 way=$4 value
    if [[ $row == ebpf_time ]]; then
        value=$(program_times "$way") || return
        printf '%s %s %s %s %s 0\n' "$round" ebpf_send "$state" "$way" "${value% *}" >>"$samples"
        printf '%s %s %s %s %s 0\n' "$round" ebpf_receive "$state" "$way" "${value#* }" >>"$samples"
    else
        value=$(client_rate "$row" "$way") || return
        echo "$round $row $state $way $value" >>"$samples"
    fi
}
