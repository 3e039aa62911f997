# shellcheck shell=bash
# tests/bench.sh encryption: an encrypted domain against bare WireGuard between the same two hosts, and against VXLAN inside it.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly ENCRYPTION_GOALS=(
    'tcp_stream_bare - - one TCP flow through bare WireGuard, bit/s'
    'tcp_stream >= 0.9 one TCP flow, encrypted domain / bare WireGuard'
    'tcp_stream_vxlan >= 1 one TCP flow, encrypted domain / VXLAN inside WireGuard'
    'tcp_request_response_bare - - TCP request-response through bare WireGuard, 1/s'
    'tcp_request_response >= 0.9 TCP request-response, encrypted domain / bare WireGuard'
    'tcp_request_response_vxlan - - TCP request-response, encrypted domain / VXLAN inside WireGuard'
)

encryption_usage() {
    cat <<'USAGE'
usage: tests/bench.sh encryption [--rounds 30] [--seconds 1] [--json FILE] [--markdown FILE]
Compares an encrypted domain with bare WireGuard at its default MTU, and with the kernel's bridge and VXLAN inside WireGuard.
Prints the median of the rounds beside each goal. All use the kernel's WireGuard if it has one, and else wireguard-go.
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

encryption() {
    local json='' markdown='' rows='' row round way
    local -a order=(vxlan_wg encrypted wireguard)
    local -A rate=()
    rounds=30 seconds=1
    prepare_rows encryption '' "$@"
    lab up --hosts 2 --underlay cable --empty >&2
    make_encrypted_domain
    make_bare_wireguard
    make_vxlan_wg
    within 20 in_namespace "${client[vxlan_wg]}" ping -c 1 -W 1 "${address[vxlan_wg]}" >/dev/null || die "VXLAN inside WireGuard does not work"
    start_servers "${order[@]}"
    for row in tcp_stream tcp_request_response; do
        for ((round = 0; round < rounds; round++)); do
            # The longer sockperf is to run, the longer it takes to start.
            if ((round % 4 == 0)); then
                stop_clients
                start_clients "$row" $((24 * seconds + 10)) "${order[@]}"
            fi
            for way in "${order[@]}"; do
                rate[$way]=$(client_rate "$row" "$way") || die "$row over $way carries no traffic"
            done
            state_sample "${row}_bare" "${rate[wireguard]% *}"
            state_sample "$row" "$(jq -n "${rate[encrypted]% *} / ${rate[wireguard]% *}")"
            state_sample "${row}_vxlan" "$(jq -n "${rate[encrypted]% *} / ${rate[vxlan_wg]% *}")"
            order=("${order[2]}" "${order[1]}" "${order[0]}")
        done
        stop_clients
    done
    report_goals "{\"seconds\": $seconds}" "${ENCRYPTION_GOALS[@]}"
}

make_encrypted_domain() {
    local number
    lab exec fab1 -- fabricctl apply --wait -f "$repo/deploy/examples/encrypted.yaml" >/dev/null
    for number in 1 2; do
        lab attach "fab$number" "purple/web-$number" >&2
    done
    lab exec fab1 -- fabricctl encryption status --wait >&2
    client[encrypted]=$id-purple-web-1 server[encrypted]=$id-purple-web-2 address[encrypted]=10.0.0.12
}

# Each device has its socket on a host, and is the only interface of a workload's namespace.
make_bare_wireguard() {
    local number name
    add_wireguard "wg$$-" "$id-fab" 192.0.2.
    for number in 1 2; do
        name=wg$$-$number
        namespace "$id-bare$number"
        ip -n "$id-fab$number" link set "$name" netns "$id-bare$number"
        ip -n "$id-bare$number" address add "10.50.0.$number/24" dev "$name"
        ip -n "$id-bare$number" link set "$name" up
    done
    within 20 in_namespace "$id-bare1" ping -c 1 -W 1 10.50.0.2 >/dev/null || die "bare WireGuard does not work"
    client[wireguard]=$id-bare1 server[wireguard]=$id-bare2 address[wireguard]=10.50.0.2
}
