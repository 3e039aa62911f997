# shellcheck shell=bash
# tests/bench.sh policy: a domain with 50,000 rules and 5,000 different selectors.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly POLICY_GOALS=(
    'small_rate - - new TCP connections with 10 rules, 1/s'
    'large_ratio >= 0.9 the same with 50,000 rules / with 10'
    'apply_s <= 5 apply --wait of 50,000 rules on three hosts, s'
    'apply_mb <= 200 peak memory of the largest daemon, MB'
    'label_ms <= 50 from a label edit to the first packet that it allows, ms'
    'selector_ms - - the same for a selector edit, ms'
)

policy_usage() {
    cat <<'USAGE'
usage: tests/bench.sh policy [--rounds 7] [--seconds 2] [--json FILE] [--markdown FILE]
Measures a large policy, and prints the median of the rounds beside each goal.
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

policy() {
    local json='' markdown='' rows='' way round began small host pid
    rounds=7 seconds=2
    prepare_rows policy '' "$@"
    build_tools
    lab up --hosts 3 --empty >&2
    for way in small large; do
        make_policy_domain "$way"
    done
    policies small 1 | lab exec fab1 -- fabricctl apply --wait -f - >/dev/null
    policies large 5000 >"$samples.policies"
    began=$EPOCHREALTIME
    lab exec fab1 -- fabricctl apply --wait -f "$samples.policies" >/dev/null || die "the policies were refused"
    state_sample apply_s "$(jq -n "$EPOCHREALTIME - $began")"
    state_sample apply_mb "$(for host in fab1 fab2 fab3; do
        read -r pid _ <"/run/fabric-lab/$id/$host/pid"
        awk '$1 == "VmHWM:" { print $2 * 1024 / 1e6 }' "/proc/$pid/status"
    done | jq -s max)"
    start_servers small large
    for ((round = 1; round <= rounds; round++)); do
        small=$(connections small)
        state_sample small_rate "$small"
        state_sample large_ratio "$(jq -n "$(connections large) / $small")"
    done
    policy_endpoint large client 11 client >"$samples.allow"
    policy_endpoint large client 11 other >"$samples.deny"
    time_edits label_ms
    policy_service large client >"$samples.allow"
    policy_service large other >"$samples.deny"
    time_edits selector_ms
    report_goals "{\"seconds\": $seconds}" "${POLICY_GOALS[@]}"
}

# make_policy_domain NAME: a client, a server and a bystander, each on a host of its own.
make_policy_domain() {
    local number=0 name
    {
        echo "{kind: Domain, name: $1}"
        echo "--- {kind: Network, domain: $1, name: lan, spec: {subnets: [10.40.0.0/24]}}"
        echo "--- {kind: SecurityPolicy, domain: $1, name: out, spec: {appliesTo: {}, egress: [{action: allow}]}}"
        policy_endpoint "$1" client 11 client
        policy_endpoint "$1" server 12 server
        policy_endpoint "$1" bystander 13 app-1
        policy_service "$1" client
    } | lab exec fab1 -- fabricctl apply --wait -f - >/dev/null
    for name in client server bystander; do
        namespace "$id-$1-$name"
        lab exec "fab$((++number))" -- fabricctl endpoint attach "$1/$name" --netns "$id-$1-$name" >&2
    done
    client[$1]=$id-$1-client server[$1]=$id-$1-server address[$1]=10.40.0.12
}

# policy_endpoint DOMAIN NAME NUMBER APP
policy_endpoint() {
    echo "--- {kind: Endpoint, domain: $1, name: $2, spec: {network: lan, addresses: [10.40.0.$3], labels: {app: $4}}}"
}

# policy_service DOMAIN CLIENT-APP: the rule that allows the measured traffic. It is evaluated last.
policy_service() {
    echo "--- {kind: SecurityPolicy, domain: $1, name: service, spec: {priority: 0, appliesTo: {matchLabels: {app: server}},
        ingress: [{action: allow, from: {selector: {matchLabels: {app: $2}}}}]}}"
}

# policies DOMAIN COUNT: policies of 10 rules. One in ten applies to the server, which so has a tenth of all rules.
policies() {
    awk -v domain="$1" -v count="$2" 'BEGIN {
        for (n = 0; n < count; n++) {
            printf "--- {kind: SecurityPolicy, domain: %s, name: p-%d, spec: {appliesTo: {matchLabels: {app: %s}}, ingress: [",
                domain, n, n % 10 ? "app-" n : "server"
            for (rule = 0; rule < 10; rule++) {
                peer = rule % 2 ? sprintf("cidrs: [10.%d.%d.0/24]", 50 + n / 256, n % 256) \
                    : sprintf("selector: {matchLabels: {app: app-%d}}", (n + rule * 499) % count)
                printf "{action: allow, from: {%s}, protocol: tcp, ports: [%d]},", peer, 1000 + n + rule
            }
            print "]}}"
        }
    }'
}

# time_edits NAME: switches between $samples.deny and $samples.allow.
time_edits() {
    local milliseconds
    for milliseconds in $(in_namespace "${client[large]}" "$load_tool" first --to 10.40.0.12:11113 --api "$(api_of fab1)" \
        --allow "$samples.allow" --deny "$samples.deny" --times "$rounds"); do
        state_sample "$1" "$milliseconds"
    done
}
