# shellcheck shell=bash
# The row `apply` of tests/bench.sh workloads: large applies, and small ones to another domain meanwhile.
# shellcheck disable=SC2154 # set by bench.sh and workloads.sh

measure_apply() {
    local host=/run/fabric-lab/$id/fab1 pid n=0
    say "measuring apply"
    # The kernel takes seconds to remove the containers of the row cni, and the peak memory must be that of this row alone.
    fresh_lab 3
    timed_apply tenth $((objects / 10))
    timed_apply all "$objects" &
    pid=$!
    while kill -0 "$pid" 2>/dev/null; do
        curl -fsS -o /dev/null -w '%{time_total}\n' --unix-socket "$host/api.sock" -H 'Content-Type: application/yaml' \
            -d "{kind: Domain, name: other, spec: {description: change $((++n))}}" http://localhost/v1/apply
        sleep 0.1
    done >"$samples.other"
    wait "$pid"
    state_sample apply_other_ms "$(jq -s 'max * 1000' "$samples.other")"
    read -r pid _ <"$host/pid"
    state_sample apply_mb "$(awk '$1 == "VmHWM:" { print $2 * 1024 / 1e6 }' "/proc/$pid/status")"
}

# timed_apply DOMAIN ENDPOINTS [SUBNET]
timed_apply() {
    local began
    awk -v domain="$1" -v count="$2" -v subnet="${3:-10.0.0.0/8}" 'BEGIN {
        printf "{kind: Domain, name: %s}\n---\n", domain
        printf "{kind: Network, domain: %s, name: lan, spec: {subnets: [%s]}}\n", domain, subnet
        for (n = 2; n < count + 2; n++)
            printf "---\n{kind: Endpoint, domain: %s, name: e-%d, spec: {network: lan, addresses: [10.%d.%d.%d]}}\n",
                domain, n, n / 65536, n / 256 % 256, n % 256
    }' >"$samples.domain"
    began=$EPOCHREALTIME
    lab exec fab1 -- fabricctl apply --wait -f "$samples.domain" >/dev/null || die "the apply of $2 endpoints failed"
    state_sample "apply_$1_s" "$(jq -n "$EPOCHREALTIME - $began")"
}
