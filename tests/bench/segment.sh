# shellcheck shell=bash
# tests/bench.sh segment: the cost of the traffic history, of rules by DNS name, and of queries over a million records.
# segment.py takes the samples, except those of connections.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly SEGMENT_GOALS=(
    'plain_connections:off - - new TCP connections without trafficHistory, 1/s'
    'plain_connections:on/off >= 0.95 new TCP connections with trafficHistory / without'
    'snat_connections:on/off >= 0.95 the same through SNAT'
    'repeated_us - - forwarded DNS lookup of one name without a rule, microseconds'
    'repeated <= 1.1 the same with a rule by name / without'
    'fresh_us - - lookup of a new name and address without a rule, microseconds'
    'fresh <= 1.1 the same with a rule by name / without'
    'propose_s - - policy propose with 1,000,000 records, s'
    'propose <= 12 the same / with 100,000'
    'dry_run_s - - apply --dry-run --since with 1,000,000 records, s'
    'dry_run <= 12 the same / with 100,000'
    'query_mb <= 200 growth of peak memory in the queried daemon, all rounds, MB'
)
readonly SEGMENT_ROWS=(connections dns records)

segment_usage() {
    cat <<'USAGE'
usage: tests/bench.sh segment [--rounds 9] [--seconds 1] [--rows ROW,…] [--json FILE] [--markdown FILE]
Measures the traffic history and rules by DNS name in alternating pairs, and prints the median of the rounds beside each goal.
--rows     only these: connections, dns, records
--seconds  duration of a sample of connections
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

segment() {
    local json='' markdown='' rows=''
    rounds=9 seconds=1
    prepare_rows segment "${SEGMENT_ROWS[*]}" "$@"
    measure_rows segment "${SEGMENT_ROWS[@]}"
    report_goals "{\"seconds\": $seconds}" "${SEGMENT_GOALS[@]}"
}

segment_connections() {
    local round
    build_tools
    make_fabric_routed
    make_translated
    start_servers fabric nat
    for ((round = 1; round <= rounds; round++)); do
        compare_ways "$round" plain_connections on off
        compare_ways "$round" snat_connections on off
    done
}

plain_connections() { connections_with_history "$1" fabric; }
snat_connections() { connections_with_history "$1" nat; }

# connections_with_history on|off WAY: prints no rate if the history is on but has missed the connections.
connections_with_history() {
    local history='' rate
    [[ $1 == off ]] || history='trafficHistory: 14d'
    lab exec fab1 -- fabricctl apply --wait -f - <<<"{kind: Domain, name: bench, spec: {$history}}" >/dev/null || return
    rate=$(connections "$2")
    [[ $1 == off || $(lab exec fab1 -- fabricctl policy traffic bench 2>&1) == *" ${address[$2]} "* ]] && echo "$rate"
}

segment_dns() { segment_sample dns; }
segment_records() { segment_sample records; }

segment_sample() {
    lab up --hosts 3 --empty >&2
    FABRIC_LAB=$id PYTHONPATH=$repo/tests python3 -B "$repo/tests/bench/segment.py" "$1" "$rounds" >>"$samples"
}
