# shellcheck shell=bash
# The routing daemons' configurations. Those of the hosts follow deploy/guide/bgp.md, with shorter timers for a restart.
# FRR 8.4 does not restore a member of a kernel nexthop group when its link returns, so these groups are turned off.

host_frr_config() {
    local as=$((65000 + ${1#fab})) family
    cat <<CONF
frr defaults datacenter
no zebra nexthop kernel enable
bgp route-map delay-timer 1
route-map fabric permit 10
 match interface fabready
 set metric 0
 set origin igp
 set tag 77
route-map fabric permit 20
 match interface fabstandby
 set metric 0
 set origin igp
 set as-path prepend $as $as
 set community graceful-shutdown
 set tag 77
route-map fabric-in permit 10
 set table 78
route-map fabric-out permit 10
 match tag 77
ip nht resolve-via-default
route-map fabric-evpn-in permit 10
 set community no-advertise additive
router bgp $as
 bgp router-id $(host_address "$1")
 no bgp default ipv4-unicast
 bgp bestpath as-path multipath-relax
 neighbor routers peer-group
 neighbor routers remote-as external
 neighbor routers bfd
 neighbor routers timers connect 1
 neighbor up0 interface peer-group routers
 neighbor up1 interface peer-group routers
 neighbor switches peer-group
 neighbor switches remote-as external
 neighbor $(host_address switch1) peer-group switches
 neighbor $(host_address switch2) peer-group switches
 address-family l2vpn evpn
  neighbor switches activate
  neighbor switches route-map fabric-evpn-in in
  advertise-all-vni
 exit-address-family
CONF
    for family in ipv4 ipv6; do
        cat <<CONF
 address-family $family unicast
  redistribute kernel route-map fabric
  neighbor routers activate
  neighbor routers soft-reconfiguration inbound
  neighbor routers route-map fabric-in in
  neighbor routers route-map fabric-out out
 exit-address-family
CONF
    done
}

host_bird_config() {
    local as=$((65000 + ${1#fab})) family
    cat <<CONF
router id $(host_address "$1");
protocol device {}
protocol bfd { interface "up*" { interval 300 ms; multiplier 3; }; }
# An unnumbered FRR router finds its peers by their router advertisements.
protocol radv { interface "up*" { max ra interval 4; min ra interval 3; default lifetime 0; }; }

filter fabric {
    if source != RTS_INHERIT then reject;
    bgp_origin = ORIGIN_IGP;
    if ifname = "fabready" then accept;
    if ifname != "fabstandby" then reject;
    bgp_path.prepend($as);
    bgp_path.prepend($as);
    bgp_community.add((65535, 0));
    accept;
}
CONF
    for family in 4 6; do
        cat <<CONF

ipv$family table learned$family;
protocol kernel { learn; ipv$family { import where ifname ~ "fab*"; export none; preference 200; }; }
protocol pipe { table master$family; peer table learned$family; import none; export where source = RTS_BGP; }
protocol kernel { kernel table 78; merge paths; ipv$family { table learned$family; import none; export all; }; }
CONF
    done
    cat <<CONF

template bgp routers {
    local as $as;
    bfd;
    connect delay time 1;
    connect retry time 1;
    error wait time 1, 10;
    ipv4 { import all; export filter fabric; extended next hop; };
    ipv6 { import all; export filter fabric; };
}
protocol bgp up0 from routers { neighbor fe80::ff:fe00:1 external; interface "up0"; }
protocol bgp up1 from routers { neighbor fe80::ff:fe00:2 external; interface "up1"; }
CONF
}

# The router announces only default routes.
router_config() {
    local host family
    cat <<CONF
frr defaults datacenter
no zebra nexthop kernel enable
bgp route-map delay-timer 1
bgp as-path access-list own permit ^\$
route-map own permit 10
 match as-path own
router bgp 65100
 bgp router-id 198.51.100.1
 bgp bestpath as-path multipath-relax
 no bgp network import-check
 neighbor hosts peer-group
 neighbor hosts remote-as external
 neighbor hosts bfd
 neighbor hosts timers connect 1
CONF
    for host in $(hosts); do
        printf ' neighbor %s interface peer-group hosts\n' "$host"-up{0,1}
    done
    for family in 'ipv4 0.0.0.0/0' 'ipv6 ::/0'; do
        cat <<CONF
 address-family ${family% *} unicast
  network ${family#* }
  neighbor hosts activate
  neighbor hosts route-map own out
 exit-address-family
CONF
    done
}

switch_config() {
    local peer
    cat <<CONF
frr defaults datacenter
router bgp $((65100 + ${1#switch}))
 bgp router-id $(host_address "$1")
 no bgp default ipv4-unicast
 neighbor vteps peer-group
 neighbor vteps remote-as external
 neighbor vteps timers connect 1
CONF
    for peer in $(hosts) switch1 switch2; do
        [[ $peer == "$1" ]] || echo " neighbor $(host_address "$peer") peer-group vteps"
    done
    cat <<CONF
 address-family l2vpn evpn
  neighbor vteps activate
  advertise-all-vni
 exit-address-family
CONF
}
