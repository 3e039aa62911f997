# shellcheck shell=bash
# tests/bench.sh functions: what chains cost, and how fast they change.
# shellcheck disable=SC2154,SC2034 # set by bench.sh and the files beside this one, or for them

# name  comparison  goal  description
readonly CHAIN_GOALS=(
    'push_s <= 1 push until active on three hosts, s'
    'sni_ratio >= 0.98 one TCP flow: behind the SNI filter / without'
    'abi1_ns - - each of 8 per-packet functions, ABI 1, ns'
    'abi2_ns <= 11 each of 8 per-packet functions, ABI 2, ns'
    'abi_ratio <= 1 each of 8 per-packet functions: ABI 2 / ABI 1'
    'first_ns - - the first per-packet function of a chain, ns'
    'further_ns <= 12 each further one, ns'
    'rate_error <= 10 iperf3 (CUBIC) behind rate-limit at 100 Mbit/s: deviation, %'
    'appliance_s <= 1 longest pause when an appliance instance dies, s'
)
readonly CHAIN_ROWS=(push sni calls rate appliance)

chains_usage() {
    cat <<'USAGE'
usage: tests/bench.sh functions [--rounds 3] [--seconds 1] [--rows ROW,…] [--json FILE] [--markdown FILE]
Measures functions and appliances in chains, and prints the median of the rounds beside each goal.
--rows     only these: push, sni, calls, rate, appliance
--seconds  duration of a traffic sample
--json     all samples and verdicts; --markdown: the table
The exit code is 0 even if a goal is missed. Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

chains() {
    local json='' markdown='' rows=''
    rounds=3 seconds=1
    prepare_rows chains "${CHAIN_ROWS[*]}" "$@"
    measure_rows chains "${CHAIN_ROWS[@]}"
    report_goals "{\"seconds\": $seconds}" "${CHAIN_GOALS[@]}"
}

on_fab1() {
    lab exec fab1 -- fabricctl "$@"
}

# apply_chain DOMAIN APP STEPS
apply_chain() {
    on_fab1 apply --wait -f - >/dev/null <<<"{kind: Chain, domain: $1, name: bench,
        spec: {appliesTo: {matchLabels: {app: $2}}, direction: egress, steps: [$3]}}"
}

remove_chain() {
    on_fab1 delete chain bench -d bench >/dev/null
    on_fab1 status --wait >/dev/null
}

# new_function DOMAIN POLICY: the C template, and a key that the domain trusts.
new_function() {
    project=$(mktemp -d "$samples.XXXX")/bench
    (cd "${project%/*}" && on_fab1 function new bench --lang c >/dev/null)
    on_fab1 apply --wait -f - >/dev/null <<<"{kind: Domain, name: $1,
        spec: {defaultPolicy: $2, trustedSigners: ['$(on_fab1 function keygen "$project/key")']}}"
}

package_function() {
    on_fab1 function build "$project" >/dev/null
    on_fab1 function sign "$project/bench.fpk" --key "$project/key" >/dev/null
}

# A push returns when all hosts run the package. Round 0 creates the chain.
chains_push() {
    local round began project
    lab up --hosts 3 >&2
    new_function red allow
    for ((round = 0; round <= rounds; round++)); do
        sed -i "s/^version:.*/version: \"1.0.$round\"/" "$project/function.yaml"
        package_function
        began=${EPOCHREALTIME/./}
        on_fab1 function push red/bench "$project/bench.fpk" >/dev/null
        ((round == 0)) || state_sample push_s "$((${EPOCHREALTIME/./} - began))e-6"
        ((round > 0)) || apply_chain red web '{function: bench}'
    done
}

# The filter judges the first bytes of iperf3's connection as the empty name, and is then done with it.
chains_sni() {
    local round with without
    make_fabric_routed
    start_servers fabric
    for ((round = 1; round <= rounds; round++)); do
        ((round % 2 == 0)) || without=$(tcp_stream fabric)
        apply_chain bench client '{function: builtin/tls-sni-filter, config: {deny: [ads.example], ports: [5201]}}'
        with=$(tcp_stream fabric)
        remove_chain
        ((round % 2 == 1)) || without=$(tcp_stream fabric)
        state_sample sni_ratio "$(jq -n "$with / $without")"
    done
}

chains_calls() {
    local round project
    make_fabric_routed
    start_servers fabric
    make_function
    new_function bench deny
    echo '{name: bench, version: "1.0.0", abi: 2, hook: packet}' >"$project/function.yaml"
    # A program that only returns NEXT is the same in both ABIs.
    cp "$repo/datapath/functions/pass.c" "$project/function.c"
    cp "$repo/datapath/sdk/include/fabric_function.h" "$project"
    package_function
    on_fab1 function push bench/bench "$project/bench.fpk" >/dev/null
    for ((round = 1; round <= rounds; round++)); do
        calls_round
    done
}

calls_round() {
    local none old one all
    start_clients ebpf_time $((4 * seconds + 30)) fabric
    none=$(sending_time)
    load_functions packet
    old=$(sending_time)
    remove_functions
    apply_chain bench client '{function: bench}'
    one=$(sending_time)
    apply_chain bench client "$(jq -nr "\"{function: bench},\" * $FUNCTIONS")"
    all=$(sending_time)
    stop_clients
    remove_chain
    state_sample abi1_ns "$(jq -n "($old - $none) / $FUNCTIONS")"
    state_sample abi2_ns "$(jq -n "($all - $none) / $FUNCTIONS")"
    state_sample abi_ratio "$(jq -n "($all - $none) / ($old - $none)")"
    state_sample first_ns "$(jq -n "$one - $none")"
    state_sample further_ns "$(jq -n "($all - $one) / ($FUNCTIONS - 1)")"
}

# Longer samples, so that the initial burst counts for little.
chains_rate() {
    local round seconds=$((5 * seconds))
    make_fabric_routed
    start_servers fabric
    apply_chain bench client '{function: builtin/rate-limit, config: {bitsPerSecond: 100000000}}'
    for ((round = 1; round <= rounds; round++)); do
        state_sample rate_error "$(tcp_stream fabric -C cubic | jq '. / 1e6 - 100 | fabs')"
    done
}

# The ping starts while only the instance a is healthy, and so stays there until that dies.
chains_appliance() {
    local round
    lab up --hosts 3 >&2
    make_appliance a fab2
    make_appliance b fab3
    apply_chain red web '{appliance: {instances: [{in: a-in, out: a-out}, {in: b-in, out: b-out}]}}'
    for ((round = 1; round <= rounds; round++)); do
        switch_appliance a up 1
        switch_appliance b down 0
        in_namespace "$id-red-web-1" ping -nD -i 0.01 -w 4 10.0.0.12 >"$samples.ping" &
        within 3 grep -qs 'bytes from' "$samples.ping" || die "the appliance does not forward"
        switch_appliance b up 1
        switch_appliance a down 0
        wait "$!" || true
        state_sample appliance_s "$(longest_pause)"
    done
}

# make_appliance NAME HOST: a Linux bridge.
make_appliance() {
    local port
    namespace "$id-$1"
    ip -n "$id-$1" link add br0 up type bridge
    for port in "$1-in" "$1-out"; do
        on_fab1 apply --wait -f - >/dev/null <<<"{kind: Endpoint, domain: red, name: $port, spec: {network: lan}}"
        ip -n "$id-$1" link add "$port" up master br0 type veth peer name "$port" netns "$id-$2"
        ip -n "$id-$2" link set "$port" up
        lab exec "$2" -- fabricctl endpoint attach "red/$port" --interface "$port" >/dev/null
    done
}

# switch_appliance NAME up|down HEALTH
switch_appliance() {
    ip -n "$id-$1" link set br0 "$2"
    within 10 health_is "$1" "$3" || die "the instance $1 is not reported $2"
}

# As the pinging workload's host sees it.
health_is() {
    curl -q -fs --unix-socket "/run/fabric-lab/$id/fab1/api.sock" http://localhost/metrics |
        grep -E "^fabric_chain_instance_healthy.*\"$1-in\".* $2" >/dev/null
}
