# shellcheck shell=bash
# tests/bench.sh openstack: the Neutron driver with large projects. tests/openstack/bench.py takes the samples.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly OPENSTACK_GOALS=(
    'active_ms - - port bound to ACTIVE and forwarding, 1,000 ports, ms'
    'active_p99_ms <= 500 the same at the 99th percentile, ms'
    'request_ms - - the request that binds it, ms'
    'repair_s <= 30 repair of 10,000 ports after Fabric lost them all, s'
    'worker_mb - - peak memory of the worker, MB'
    'size_ratio <= 1.5 port bound to ACTIVE in a project of 5,000 ports / of 10'
    'small_ms - - that time with 10 ports, ms'
)

openstack_usage() {
    cat <<'USAGE'
usage: tests/bench.sh openstack [--rows repair,sizes] [--rounds 3] [--json FILE] [--markdown FILE]
Measures the Neutron driver, and prints the median of the rounds beside each goal. A round binds 100 ports.
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

openstack() {
    local json='' markdown='' rows=''
    rounds=3
    prepare_rows openstack 'repair sizes' "$@"
    lab openstack up >&2
    measure_rows openstack repair sizes
    report_goals '{}' "${OPENSTACK_GOALS[@]}"
}

openstack_repair() { openstack_samples repair; }
openstack_sizes() { openstack_samples sizes; }

openstack_samples() {
    FABRIC_LAB=$id PYTHONPATH=$repo/tests lab openstack exec -- python -B -W ignore "$repo/tests/openstack/bench.py" "$1" "$rounds" >>"$samples"
}
