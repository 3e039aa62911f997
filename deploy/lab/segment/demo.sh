# shellcheck shell=bash
# The least-privilege demo: an open application is observed, and then limited to the traffic that it had.
#
#   outside ── web (nginx) ── api (api.sh) ─┬─ db (Redis)
#                                           └─ pay.example.org (nginx in "outside")
#
# shellcheck disable=SC2154,SC2034 # repo is set by lab.sh; temporary_lab is for after_demo

readonly SHOP_URL=http://203.0.113.41/order

lab_segment() {
    no_more "segment takes no argument" "$@"
    temporary_lab='' failed=''
    "$repo/deploy/setup.sh" --for segment
    [[ -e $(state) ]] || { temporary_lab=yes && make_lab 2 ipv4 ''; }
    [[ $(<"$(state)/underlay") == ipv4 ]] || die "segment needs a lab with the underlay ipv4"
    need_daemon fab1
    need_daemon fab2
    ! fabricctl fab1 get domain shop &>/dev/null || die "lab '$lab_id' has a domain shop already; remove the lab with: $(script) down"
    trap 'after_demo "exec fab1 -- fabricctl policy traffic shop"' EXIT
    make_shop

    echo "The domain is open. An order passes web and api, which calls pay.example.org and the database:"
    show_page outside "$SHOP_URL" 'paid at 203.0.113.1, stored OK'
    show_lockdown
    echo "The domain denies everything else:"
    show_page outside "$SHOP_URL" 'paid at 203.0.113.1, stored OK'
    check "web cannot connect to the database" -- connection_times_out shop-web 10.30.0.13:6379
    check "api cannot connect to another outside address" -- connection_times_out shop-api 203.0.113.2:443
    fabricctl fab1 flows shop --dropped | sed 's/^/  /'
    echo "pay.example.org moves to that address, and the rule follows it:"
    start_forwarder 203.0.113.2
    show_page outside "$SHOP_URL" 'paid at 203.0.113.2, stored OK'
    [[ -z $failed ]] || die "the demo did not hold; see the lines marked FAILED"
}

make_shop() {
    exists outside || { make_outside_segment && start_nginx outside; }
    in_workload outside ip address add 203.0.113.2/24 dev br0
    vlan_machine forwarder untagged 192.0.2.53/24
    start_forwarder 203.0.113.1
    say "applying deploy/lab/segment/demo.yaml on fab1"
    fabricctl fab1 apply --wait -f "$repo/deploy/lab/segment/demo.yaml" >&2 || die "the demo's objects were refused"
    attach shop web fab1
    attach shop api fab2
    attach shop db fab1
    write_list
    start_nginx shop-web 'location /order { proxy_pass http://10.30.0.12:8080; }'
    start_demo_server segment shop-api env -C "$repo/deploy/lab/segment" socat TCP-LISTEN:8080,fork EXEC:./api.sh
    start_demo_server segment shop-db redis-server --protected-mode no --save '' --dir "$(state)/segment/shop-db"
}

# start_forwarder ADDRESS: starts or restarts the name server, with this address for pay.example.org.
start_forwarder() {
    end_daemon segment/forwarder KILL
    start_demo_server segment forwarder dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts \
        "--host-record=pay.example.org,$1"
}

show_lockdown() {
    local dir
    dir=$(state)/segment
    echo "fabricctl policy propose shop --by app >policy.yaml"
    fabricctl fab1 policy propose shop --by app | tee "$dir/policy.yaml" | sed 's/^/  /'
    # Any earlier, and the proposal would allow it.
    echo "Nothing is applied yet:"
    check "web connects to the database, which it should not" -- in_workload shop-web timeout 5 redis-cli -h 10.30.0.13 ping
    echo "fabricctl apply -f policy.yaml --dry-run --since 7d"
    fabricctl fab1 apply -f "$dir/policy.yaml" --dry-run --since 7d | tee "$dir/dry-run" | sed 's/^/  /'
    check "only that connection would be denied" -- grep -Pzq 'would deny: 1\n.*\n.*\(web\).*\(db\)' "$dir/dry-run"
    echo "fabricctl apply -f policy.yaml --wait"
    fabricctl fab1 apply -f "$dir/policy.yaml" --wait | sed 's/^/  /'
}
