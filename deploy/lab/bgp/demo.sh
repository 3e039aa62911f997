# shellcheck shell=bash
# The BGP demo: connections spread over two gateway nodes and survive the loss of one, and a machine joins by EVPN.
# shellcheck disable=SC2154 # repo is set by lab.sh

readonly BGP_DEMO_ADDRESS=203.0.113.150 BGP_DEMO_CLIENTS=40

bgp_demo() {
    local number
    temporary_lab='' failed=''
    [[ -e $(state) ]] || temporary_lab=yes
    ! exists orange-web-2 || die "lab '$lab_id' has run this demo already; remove it with: $(script) down"
    [[ -n $temporary_lab ]] || for number in 1 2 3; do need_daemon "fab$number"; done
    has_bgp || bgp_up
    exists metal1 || die "the demo needs FRR on the hosts, because BIRD has no EVPN"
    trap after_bgp_demo EXIT
    say "applying deploy/examples/bgp.yaml on fab1"
    fabricctl fab1 apply --wait -f "$repo/deploy/examples/bgp.yaml" >&2 || die "the demo's objects were refused"
    for number in 2 3; do
        attach orange "web-$number" "fab$number"
        start_nginx "orange-web-$number"
    done
    write_list

    echo "Both gateway nodes announce the load balancer's address:"
    check "the router has four paths to $BGP_DEMO_ADDRESS" -- within 30 router_has_paths 4
    in_workload router ip route show match "$BGP_DEMO_ADDRESS" | sed 's/^/  /'
    show_page remote "http://$BGP_DEMO_ADDRESS" 'orange-web-2 sees 198.51.100.2'
    show_node_loss
    echo "A machine behind the switch, by EVPN:"
    show_page metal1 http://10.1.0.13 'orange-web-3 sees 10.1.0.201'
    [[ -z $failed ]] || die "the demo did not hold; see the lines marked FAILED"
}

after_bgp_demo() {
    local status=$?
    undisturbed
    set +e
    jobs -p | xargs -r kill 2>/dev/null
    wait
    ((status == 0)) || show_logs
    if [[ -n $temporary_lab ]] && { ((status == 0)) || [[ -z ${FABRIC_KEEP:-} ]]; }; then
        lab_down
    else
        set_cables fab1 up up
        say "the lab keeps running. Try: $(script) exec fab2 -- fabricctl describe gateway orange/out"
    fi
    exit "$status"
}

show_node_loss() {
    local number node count clients
    clients=$(state)/bgp-clients
    mkdir "$clients"
    echo "An outside client opens $BGP_DEMO_CLIENTS connections, and keeps sending requests on them:"
    in_workload router nft flush set inet fabric_lab syn_out
    for ((number = 0; number < BGP_DEMO_CLIENTS; number++)); do
        # For each request, curl prints the status and the number of connections that it had to open.
        nsenter --net="/run/netns/$(namespace remote)" stdbuf -oL curl -q -s --noproxy '*' --rate 2/s -o /dev/null \
            -w '%{http_code} %{num_connects}\n' "http://$BGP_DEMO_ADDRESS/#[1-300]" >>"$clients/$number" &
    done
    check "all are open" -- within 30 all_answered "$clients"
    for node in fab1 fab2; do
        count=$(connections_through "$node")
        check "$count pass through $node" -- test "$count" -gt 0
    done
    echo "All of fab1's links fail, and the router sees no loss of carrier:"
    set_cables fab1 silent down
    check "BFD leaves the router with two paths" -- within 10 router_has_paths 2
    echo failure | tee -a "$clients"/* >/dev/null
    check "every connection is still answered" -- within 30 all_answered "$clients"
    count=$(cat "$clients"/* | grep -cvxE '200 0|failure') || true
    check "no request failed, and no connection was opened again" -- test "$count" = "$BGP_DEMO_CLIENTS"
    jobs -p | xargs -r kill
}

# set_cables HOST up|silent up|down: its links to the router, and its link to the underlay.
set_cables() {
    in_workload underlay ip link set "$1" "$3"
    bgp_link "$1" up0 "$2"
    bgp_link "$1" up1 "$2"
}

router_has_paths() {
    [[ $(in_workload router ip route show match "$BGP_DEMO_ADDRESS" | grep -c 'dev fab') == "$1" ]]
}

# all_answered FOLDER: whether each client's last two lines show a success on an open connection.
all_answered() {
    (($(tail -qn 2 "$1"/* | grep -cx '200 0') == 2 * BGP_DEMO_CLIENTS))
}

connections_through() {
    in_workload router nft -j list set inet fabric_lab syn_out |
        jq --arg node "$1-" '[.nftables[].set.elem[]?.elem | select(.val | startswith($node)).counter.packets] | add // 0'
}
