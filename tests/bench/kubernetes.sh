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
)

kubernetes_usage() {
    cat <<'USAGE'
usage: tests/bench.sh kubernetes [--rounds 3] [--json FILE] [--markdown FILE]
Measures fabric-kube, and prints the median of the rounds beside each goal. A round makes 100 changes of a NetworkPolicy and
100 of an EndpointSlice, each timed from the request to the API server until datagrams pass on both nodes. The large cluster
is measured once. The exit code is 0 even if a goal is missed.
Environment: FABRIC_BIN=DIR uses built binaries; FABRIC_SERVICES=5000 sets the size of the large cluster.
USAGE
}

kubernetes() {
    local json='' markdown='' rows='' count=${FABRIC_SERVICES:-5000}
    rounds=3
    [[ $count =~ ^[1-9][0-9]*$ ]] || usage_error "FABRIC_SERVICES is a number from 1"
    prepare_rows kubernetes '' "$@"
    FABRIC_TMPFS=1 lab kubernetes up >&2
    FABRIC_LAB=$id PYTHONPATH=$repo/tests python3 -B "$repo/tests/kubernetes/bench.py" "$rounds" "$count" >>"$samples"
    report_goals '{}' "${KUBERNETES_GOALS[@]}"
}
