# shellcheck shell=bash
# The demo on a made cluster: objects, workloads, and the proof of what they may and may not reach.
# shellcheck disable=SC2154 # lab_id and repo are set by lab.sh

# More than three hosts: more endpoints of the same form.
more_endpoints() {
    local host number domain
    while read -r host; do
        number=${host#fab}
        ((number > 3)) || continue
        for domain in red blue; do
            cat <<YAML
---
kind: Endpoint
domain: $domain
name: web-$number
spec:
  network: lan
  addresses: [10.0.0.$((10 + number)), "fd00::$((10 + number))"]
  labels: { app: web }
YAML
        done
    done < <(hosts)
}

apply_demo() {
    local last
    last=$(hosts | tail -n 1)
    say "applying deploy/examples/demo.yaml on $last"
    { cat "$repo/deploy/examples/demo.yaml" && more_endpoints; } >"$(state)/demo.yaml"
    fabricctl "$last" apply --wait -f "$(state)/demo.yaml" >&2 || die "the demo's objects were refused"
}

# attach DOMAIN ENDPOINT HOST: a namespace as a workload.
attach() {
    local name=$1-$2
    (within 10 fabricctl "$3" get endpoint "$2" -d "$1" -o json) >/dev/null 2>&1 ||
        die "$3 does not know endpoint $1/$2 after 10 s"
    make_namespace "$name"
    if ! fabricctl "$3" endpoint attach "$1/$2" --netns "$(namespace "$name")" >&2; then
        remove_namespace "$(namespace "$name")"
        die "$1/$2 could not be attached on $3"
    fi
    printf '%s %s %s %s\n' "$name" "$1" "$2" "$3" >>"$(state)/workloads"
}

attach_demo() {
    local host domain
    say "attaching workloads"
    while read -r host; do
        for domain in red blue; do
            attach "$domain" "web-${host#fab}" "$host"
        done
    done < <(hosts)
    attach blue db-1 fab1
}

# after_demo SUGGESTED-COMMAND: the EXIT trap of a demo that may have made a temporary lab.
after_demo() {
    local status=$?
    undisturbed
    set +e
    ((status == 0)) || show_logs
    if [[ -n $temporary_lab ]] && { ((status == 0)) || [[ -z ${FABRIC_KEEP:-} ]]; }; then
        lab_down
    else
        say "the lab keeps running. Try: $(script) $1"
    fi
    exit "$status"
}

# check WORDS… -- COMMAND…: prints the outcome; failures are remembered.
check() {
    local words=()
    while [[ $1 != -- ]]; do
        words+=("$1")
        shift
    done
    shift
    # In a subshell: what a trap of this shell says is not thrown away with the command's output.
    if ("$@") >/dev/null 2>&1; then
        printf '  ok      %s\n' "${words[*]}"
    else
        printf '  FAILED  %s\n' "${words[*]}"
        failed=yes
    fi
}

pings() {
    in_workload "$1" ping -n -c 2 -i 0.2 -W 2 "$2"
}

# Nothing comes back, on a way that the caller has shown to be there for somebody else.
silent() {
    ! in_workload "$1" ping -n -c 2 -i 0.2 -W 1 "$2"
}

# MAC address that a workload has for a neighbour it has just talked to.
learned_mac() {
    [[ $(ip -n "$lab_id-$1" neighbour show to "$2") =~ lladdr\ ([0-9a-f:]+) ]] && printf '%s\n' "${BASH_REMATCH[1]}"
}

own_mac() {
    [[ $(ip -n "$lab_id-$1" link show eth0) =~ link/ether\ ([0-9a-f:]+) ]] && printf '%s\n' "${BASH_REMATCH[1]}"
}

# reaches_own A B ADDRESS: the shared address leads to the workload of A's own domain.
reaches_own() {
    pings "$1" "$3" && [[ $(learned_mac "$1" "$3") == "$(own_mac "$2")" ]]
}

show_inside() {
    local from to number family address
    while read -r to _ _ _; do
        from=$1-web-1 number=${to##*-}
        [[ $to == "$1"-web-* && $number != 1 ]] || continue
        for family in 4 6; do
            address=$(address "$to" "$family")
            check "$from -> $to ($address, fab1 -> fab$number)" -- reaches_own "$from" "$to" "$address"
        done
    done < <(workloads "$1")
}

show_between() {
    local family address
    for family in 4 6; do
        address=$(address blue-db-1 "$family")
        check "blue-web-2 -> $address, which only blue has" -- pings blue-web-2 "$address"
        check "red-web-2 gets no answer from $address" -- silent red-web-2 "$address"
        check "red-web-1, on the same host, gets no answer from $address" -- silent red-web-1 "$address"
    done
}

show_demo() {
    failed=
    echo "Inside each domain, across hosts, over IPv4 and IPv6:"
    show_inside red
    show_inside blue
    echo "Between the domains:"
    show_between
    ! exists outside || show_outside
    echo "fabricctl status on fab2:"
    fabricctl fab2 status | sed 's/^/  /' || failed=yes
    ! exists outside || show_chain
    ! exists purple-web-1 || show_encryption
    [[ -z $failed ]]
}

# The answer of `list -o json`, kept so that it can be given while hosts are off.
write_list() {
    local host name domain endpoint
    {
        while read -r host; do
            printf '{"host": {"name": "%s", "addresses": ["%s"]}}\n' "$host" "$(host_address "$host")"
        done < <(hosts)
        while read -r name domain endpoint host; do
            described "$name" "$domain" "$endpoint" "$host"
        done < <(workloads)
    } | jq -s '{hosts: map(.host // empty), workloads: map(.workload // empty)}' >"$(state)/list.json"
}

# described NAME DOMAIN ENDPOINT HOST: a workload as it stands in the list.
described() {
    fabricctl "$4" get endpoint "$3" -d "$2" -o json |
        jq -c --arg name "$1" --arg domain "$2" --arg host "$4" --arg mac "$(own_mac "$1")" \
            --arg v4 "$(address "$1" 4)" --arg v6 "$(address "$1" 6)" '(if type == "array" then .[0] else . end).spec.network
            | {workload: {name: $name, domain: $domain, network: ., host: $host, mac: $mac, addresses: ([$v4, $v6] - [""])}}'
}
