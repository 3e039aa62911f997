# shellcheck shell=bash
# tests/bench.sh kubernetes: fabric-kube with a real API server. tests/kubernetes/bench.py takes the samples.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly KUBERNETES_GOALS=(
    'policy_ms - - NetworkPolicy change in force on both nodes, ms'
    'policy_p99_ms <= 200 the same at the 99th percentile, ms'
    'readiness_ms - - readiness change in force on both nodes, ms'
    'readiness_p99_ms <= 200 the same at the 99th percentile, ms'
    'services - - Services of the large cluster, with 2 policies for every 5'
    'sync_s <= 10 start of a controller until all are synchronised, s'
    'large_policy_p99_ms <= 200 NetworkPolicy change in the large cluster, 99th percentile, ms'
    'large_readiness_p99_ms <= 200 readiness change in the large cluster, 99th percentile, ms'
    'proxy_connections >= 1 new connections to a ClusterIP on another node / kube-proxy'
    'proxy_change <= 0.5 time of a backend change / kube-proxy'
    'proxy_change_ms - - that time with kube-proxy, ms'
)

kubernetes_usage() {
    cat <<'USAGE'
usage: tests/bench.sh kubernetes [--rows changes,proxy] [--rounds 3] [--json FILE] [--markdown FILE]
Measures fabric-kube, and prints the median of the rounds beside each goal. A round makes 100 changes of a NetworkPolicy and
100 of an EndpointSlice, each timed from the request to the API server until datagrams pass on both nodes. The large cluster
is measured once. The row proxy compares two large clusters: Fabric, and kube-proxy in nftables mode over VXLAN.
The exit code is 0 even if a goal is missed.
Environment: FABRIC_BIN=DIR uses built binaries; FABRIC_SERVICES=5000 sets the size of the large cluster.
USAGE
}

kubernetes() {
    local json='' markdown='' rows='' count=${FABRIC_SERVICES:-5000}
    rounds=3
    [[ $count =~ ^[1-9][0-9]*$ ]] || usage_error "FABRIC_SERVICES is a number from 1"
    prepare_rows kubernetes 'changes proxy' "$@"
    measure_rows kubernetes changes proxy
    report_goals '{}' "${KUBERNETES_GOALS[@]}"
}

kubernetes_changes() {
    FABRIC_TMPFS=1 lab kubernetes up >&2
    FABRIC_LAB=$id PYTHONPATH=$repo/tests python3 -B "$repo/tests/kubernetes/bench.py" "$rounds" "$count" >>"$samples"
    lab down
}

kubernetes_proxy() {
    local way round netns
    local -A change=() rate=()
    build_tools
    FABRIC_TMPFS=1 lab kubernetes up >&2
    FABRIC_TMPFS=1 id=$id-p lab kubernetes reference >&2
    tunnel_reference_pods 1 2
    tunnel_reference_pods 2 1
    for way in "$id-p" "$id"; do
        FABRIC_LAB=$way PYTHONPATH=$repo/tests python3 -B "$repo/tests/kubernetes/bench_proxy.py" "$count" >"$samples.pods"
        read -r "change[$way]" "client[$way]" netns "address[$way]" <"$samples.pods"
        # These are relative to /run/netns.
        client["$way"]=../..${client[$way]} server["$way"]=../..$netns
        serve "$way" "$load_tool" serve --listen 0.0.0.0:11113
        within 10 in_namespace "${client[$way]}" bash -c ": </dev/tcp/${address[$way]}/8000" || die "no server in $way"
    done
    state_sample proxy_change_ms "${change[$id-p]}"
    state_sample proxy_change "$(awk "BEGIN { print ${change[$id]} / ${change[$id-p]} }")"
    for ((round = 0; round < 5 * rounds; round++)); do
        for way in "$id-p" "$id"; do
            rate[$way]=$(from_client "$way" "$load_tool" connect --to "${address[$way]}:8000" --seconds 1)
        done
        state_sample proxy_connections "$(awk "BEGIN { print ${rate[$id]} / ${rate[$id-p]} }")"
    done
}

# tunnel_reference_pods NODE PEER: routes over a VXLAN device, as Flannel does.
tunnel_reference_pods() {
    ip -n "$id-p-fab$1" -batch - <<COMMANDS
link add pods up type vxlan id 1 local 192.0.2.$1 remote 192.0.2.$2 dstport 4789
address add 10.244.0.$1/24 dev pods
route replace 10.244.$2.0/24 via 10.244.0.$2
COMMANDS
}
