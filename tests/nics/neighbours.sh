# shellcheck shell=bash
# Fills the neighbour tables of host 2, and raises their limits as the package does. They are machine-wide, so this needs a guest.

# fill_table PREFIX: a container adds more neighbours than Linux allows by default.
fill_table() {
    on 2 "seq 0 1099 | awk '{ print \"neighbour replace $1\" int(\$1 / 100) \".\" \$1 % 100,
        \"dev full lladdr 02:00:00:00:01:00 nud reachable\" }' | $IP -n full -batch -"
}

# overflow_is_reported FAMILY PREFIX: the kernel evicts entries after 5 s, so each attempt fills the table again.
overflow_is_reported() {
    fill_table "$2" || true
    matches 2 status "any(.alarms[]?; .name == \"neighbour-table-full\" and (.message | contains(\"net.$1\")))"
}

test_neighbour_tables() {
    local limit=neigh.default.gc_thresh3 no_alarm='all(.alarms[]?; .name != "neighbour-table-full")'
    check "check warns of small neighbour tables" on 2 'fabric-node check 2>&1 | grep gc_thresh'
    check "no alarm while they have room" matches 2 status "$no_alarm"
    expect 2 "$IP netns add full; $IP -n full link add full up type veth peer name peer; $IP -n full link set peer up"
    check "alarm for IPv6 neighbours" within 120 overflow_is_reported ipv6 fd09::10.9.
    check "alarm for IPv4 neighbours" within 120 overflow_is_reported ipv4 10.9.
    expect 2 "sysctl -w net.ipv6.$limit=100000; sh /raise-limits.sh"
    check "limits are raised, and never lowered" on 2 "sysctl -n net.ipv4.$limit net.ipv6.$limit | xargs | grep -x '65536 100000'"
    check "the neighbours fit" fill_table 10.9.
    check "the alarm ends" within 120 matches 2 status "$no_alarm"
    check "check no longer warns" on 2 '! fabric-node check 2>&1 | grep gc_thresh'
}
