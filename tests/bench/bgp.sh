# shellcheck shell=bash
# tests/bench.sh bgp: gateways with BGP, and EVPN. tests/bgp/bench.py takes the samples.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly BGP_GOALS=(
    'drain_lost <= 0 packets lost while a node is drained and undrained'
    'dead_ms <= 1000 longest interruption of a flow when a node dies silently, ms'
    'inbound_share <= 60 share of the busier of two nodes, 1,000 inbound connections, %'
    'outbound_share <= 60 the same of outbound connections, %'
    'migration_ms <= 500 interruption from a switch to a migrating endpoint, ms'
)

bgp_usage() {
    cat <<'USAGE'
usage: tests/bench.sh bgp [--rounds 5] [--json FILE] [--markdown FILE]
Measures BGP gateways and EVPN against FRR, and prints the median of the rounds beside each goal. The gateway carries 56 UDP
flows of 100 datagrams per second. BFD detects a dead node after 3 × 300 ms. A round migrates the endpoint there and back.
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

bgp() {
    local json='' markdown='' rows=''
    prepare_rows bgp '' "$@"
    FABRIC_TMPFS=1 lab bgp up >&2
    FABRIC_LAB=$id PYTHONPATH=$repo/tests python3 -B "$repo/tests/bgp/bench.py" "$rounds" >>"$samples"
    report_goals '{}' "${BGP_GOALS[@]}"
}
