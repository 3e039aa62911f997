# shellcheck shell=bash
# BGP and EVPN on a lab. Every host has two unnumbered links to a router, and peers with the switches on the underlay.
#
#   remote ─── 198.51.100.0/24 ─── router ═══ up0, up1 ═══ fab1… ─── underlay ─── switch1 ─── metal1, metal2
#              2001:db8:f::/64     AS 65100                AS 65001…              AS 65101
#
# shellcheck disable=SC2154 # repo is set by lab.sh

lab_bgp() {
    local command=${1:-demo}
    (($# == 0)) || shift
    case $command in
        demo | up) ;;
        exec | cli | stop | kill | start | link | machine)
            has_bgp || die "lab '$lab_id' has no router; add it with: $(script) bgp up"
            ;;
        *) usage_error "bgp takes up, exec, cli, stop, kill, start, link, machine or nothing, not $command" ;;
    esac
    "bgp_$command" "$@"
}

has_bgp() {
    [[ -d $(state)/routing ]]
}

bgp_up() {
    local daemon=frr host
    case $* in
        '') ;;
        '--daemon frr' | '--daemon bird') daemon=$2 ;;
        *) usage_error "bgp up takes --daemon frr or --daemon bird" ;;
    esac
    ! has_bgp || die "lab '$lab_id' already has a router; remove the lab with: $(script) down"
    "$repo/deploy/setup.sh" --for bgp
    if [[ ! -e $(state) ]]; then
        make_lab 3 ipv4 ''
        write_list
    fi
    [[ $(<"$(state)/underlay") == ipv4 ]] || die "bgp needs a lab with the underlay ipv4"
    say "starting the router, and $daemon on the hosts"
    make_router
    for host in $(hosts); do
        "host_${daemon}_config" "$host" | write_routing_config "$host" "$daemon"
    done
    for host in $(running_hosts); do
        connect_to_router "$host"
    done
    if [[ $daemon == frr ]]; then
        bgp_machine metal1 switch1 4711 10.1.0.201/24 fd01::201/64
        bgp_machine metal2 switch1 4711 10.1.0.202/24 fd01::202/64
    fi
    for host in $(running_hosts); do
        within 60 has_default_routes "$host" || die "$host has not learned its default routes; see $(state)/routing"
    done
    trap - EXIT
}

make_router() {
    local family
    make_namespace router
    in_workload router sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0 \
        net.ipv4.conf.{all,default}.rp_filter=0
    for family in ipv4 ipv6; do
        # Hashes the 5-tuple. Policy 1 would reuse the sending socket's hash, which veth preserves and TCP changes on a timeout.
        in_workload router sysctl -qw "net.$family.fib_multipath_hash_"{fields=0x37,policy=3}
    done
    in_workload router sysctl -qew net.ipv4.fib_multipath_hash_seed=1
    in_workload router nft -f - <<'NFT'
table inet fabric_lab {
    set silent { type ifname; }
    set syn_in { type ifname; flags dynamic; }
    set syn_out { type ifname; flags dynamic; }
    chain receive { type filter hook prerouting priority 0; iifname @silent drop; }
    chain send { type filter hook postrouting priority 0; oifname @silent drop; }
    chain count {
        type filter hook forward priority 0
        tcp flags & (syn | ack) == syn update @syn_in { iifname counter } update @syn_out { oifname counter }
    }
}
NFT
    make_namespace remote
    ip -n "$(namespace router)" -batch - <<IP
link add wan address 02:00:00:00:0e:01 up type bridge mcast_snooping 0
link add remote up master wan type veth peer name eth0 netns $(namespace remote)
address add 198.51.100.1/24 dev wan
address add 2001:db8:f::1/64 dev wan nodad
IP
    configure_machine remote 198.51.100.2/24 2001:db8:f::2/64
    in_workload remote ip route add default via 198.51.100.1
    in_workload remote ip route add default via 2001:db8:f::1
    router_config | write_routing_config router frr
    start_routing router
}

# configure_machine NAME ADDRESS/LENGTH…
configure_machine() {
    local address
    in_workload "$1" sysctl -qw net.ipv6.conf.eth0.accept_dad=0
    in_workload "$1" ip link set eth0 up
    for address in "${@:2}"; do
        in_workload "$1" ip address add "$address" dev eth0
    done
}

# connect_to_router HOST: the router's ends are named HOST-up0 and HOST-up1, and have fe80::ff:fe00:1 and fe80::ff:fe00:2.
connect_to_router() {
    local number
    for number in 0 1; do
        in_workload router ip link add "$1-up$number" address "02:00:00:00:00:0$((number + 1))" type veth \
            peer name "up$number" address "$(printf '02:00:00:00:%02x:%02x' "${1#fab}" "$number")" netns "$(namespace "$1")"
        in_workload "$1" sysctl -qw "net.ipv6.conf.up$number."{accept_dad=0,accept_ra=0}
        in_workload "$1" ip link set "up$number" up
        bgp_link "$1" "up$number" up
    done
    start_routing "$1"
}

# has_default_routes HOST: in both families, over both links.
has_default_routes() {
    local family
    for family in 4 6; do
        [[ $(in_workload "$1" ip "-$family" route show default table 78 2>/dev/null | grep -c 'dev up') == 2 ]] || return 1
    done
}

bgp_link() {
    [[ $* =~ ^fab[0-9]+\ up[01]\ (up|down|silent)$ ]] || usage_error "bgp link takes a host, up0 or up1, and up, down or silent"
    need_running "$1"
    local element="element inet fabric_lab silent { $1-$2 }"
    case $3 in
        silent) in_workload router nft "add $element" ;;
        down) in_workload router ip link set "$1-$2" down ;;
        up)
            in_workload router nft "add $element; delete $element"
            in_workload router ip link set "$1-$2" up
            ;;
    esac
}

# bgp_machine [--mac-only] NAME SWITCH VNI ADDRESS/LENGTH…: also makes the switch and its VNI, if they are missing.
bgp_machine() {
    local mac_only='' address
    [[ ${1:-} != --mac-only ]] || { mac_only=yes && shift; }
    [[ $* =~ ^[a-z][a-z0-9-]{0,14}\ switch[12]\ [1-9][0-9]{0,7}(\ [0-9a-f.:]+/[0-9]+)*$ ]] ||
        usage_error "bgp machine takes a name, switch1 or switch2, a VNI, and addresses with their prefix lengths"
    exists "$2" || make_switch "$2"
    in_workload "$2" ip link show "br$3" >/dev/null 2>&1 || add_vni "$2" "$3"
    make_namespace "$1"
    in_workload "$2" ip link add "$1" up master "br$3" type veth peer name eth0 mtu 1430 netns "$(namespace "$1")"
    configure_machine "$1" "${@:4}"
    [[ -z $mac_only ]] || return 0
    # These entries stand in for a hardware switch's ARP and ND snooping.
    for address in "${@:4}"; do
        in_workload "$2" ip neighbour replace "${address%/*}" lladdr "$(own_mac "$1")" dev "br$3" nud permanent
    done
}

make_switch() {
    make_host "$1"
    switch_config "$1" | write_routing_config "$1" frr
    start_routing "$1"
}

# add_vni SWITCH VNI
add_vni() {
    ip -n "$(namespace "$1")" -batch - <<IP
link add br$2 address 02:00:00:00:0f:0${1#switch} type bridge mcast_snooping 0
link add vx$2 master br$2 type vxlan id $2 local $(host_address "$1") dstport 4789 nolearning
link set vx$2 type bridge_slave neigh_suppress on learning off
link set vx$2 addrgenmode none
link set br$2 addrgenmode none
link set vx$2 up
link set br$2 up
IP
}

need_running() {
    exists "$1" || die "lab '$lab_id' has no namespace '$1', or that host is off"
}

need_routing() {
    need_running "$1"
    [[ -d $(state)/routing/$1 ]] || die "$1 has no routing daemon; the router, the switches and the hosts have one"
}

bgp_exec() {
    need_running "${1:-}"
    lab_run "$@"
}

bgp_cli() {
    need_routing "${1:-}"
    routing_cli "$@"
}

bgp_start() {
    need_routing "${1:-}"
    no_more "bgp start takes one name" "${@:2}"
    start_routing "$1"
}

bgp_stop() {
    need_routing "${1:-}"
    no_more "bgp stop takes one name" "${@:2}"
    end_routing "$1" TERM
}

bgp_kill() {
    need_routing "${1:-}"
    no_more "bgp kill takes one name" "${@:2}"
    end_routing "$1" KILL
}
