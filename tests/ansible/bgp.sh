# shellcheck shell=bash
# The scenarios of namespaces.sh for FRR. Host 4 is the lab's router, and a switch. Hosts 1 and 2 peer with it over unnumbered
# links, and host 2 shares its peering with an underlay. Host 3 peers by address, for EVPN only.
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"
# shellcheck source=deploy/lab/bgp/config.sh
source "$repo/deploy/lab/bgp/config.sh"

readonly FRR_CONF=/etc/frr/frr.conf

# set_peers N PEERS
set_peers() {
    mkdir -p "$work/host_vars"
    printf 'fabric_bgp_as: 6500%s\nfabric_bgp_peers: %s\n' "$1" "$2" >"$work/host_vars/Host$1.example.com.yml"
}

put() {
    "$here/fake-ssh.sh" "192.0.2.$1" "cat >$2"
}

# Every password of these tests contains s3cret.
no_password_leaked() {
    ! grep s3cret "$work/output" || fail "the output contains a password"
    expect 1 '! grep -rls -D skip s3cret /var/log/frr /var/tmp/frr /run/frr /run/.history_frr'
}

# Checks the first run of install_twice, in which only host 1 has a peer.
frr_installed() {
    printed 'up0 password \(hidden\)'
    no_password_leaked
    eventually 1 "vtysh -c 'show running-config' | grep 'up0 password first-s3cret'"
    expect 2 '! systemctl is-enabled frr && grep -x bgpd=no /etc/frr/daemons'
}

foreign_frr() {
    expect 2 "echo 'router bgp 64512' >>$FRR_CONF"
    play_fails 'did not write' site --limit Host2.example.com -e '{fabric_bgp_as: 65002, fabric_bgp_peers: [{interface: up0}]}'
    expect 2 "tail -n 1 $FRR_CONF | grep 64512 && grep -x bgpd=no /etc/frr/daemons && sed -i /64512/d $FRR_CONF"
}

frr_changes() {
    local limit=(--limit Host1.example.com) before
    expect 1 'sysctl net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0'
    before=$(on 1 "cat $FRR_CONF /run/frr/bgpd.pid")
    set_peers 1 '[{interface: up0, pasword: s3cret}]'
    play_fails 'unknown key pasword' site "${limit[@]}" -vvv
    no_password_leaked
    set_peers 1 '[{interface: up0, options: [password s3cret twice]}]'
    play_fails 'was not changed' site "${limit[@]}" -vvv
    no_password_leaked
    # The syntax is right, but bgpd refuses its own AS as local-as.
    set_peers 1 '[{interface: up0, password: second-s3cret, options: [local-as 65001]}]'
    play_fails 'previous one was restored' site "${limit[@]}" -vvv
    no_password_leaked
    set_peers 1 '[{interface: up0, bfd: true, password: s3cret, evpn: true}, {address: 192.0.2.4, gateway: false, evpn: true}]'
    play site "${limit[@]}" --check --diff
    printed '\+ advertise-all-vni'
    [[ $(on 1 "cat $FRR_CONF /run/frr/bgpd.pid") == "$before" ]] || fail "the configuration has changed"
    # Fedora's place for the script.
    expect 1 'mkdir -p /usr/libexec/frr && mv /usr/lib/frr/frr-reload.py /usr/libexec/frr'
    play site "${limit[@]}" -vvv --diff
    no_password_leaked
    expect 1 "vtysh -c 'show running-config' | grep '192.0.2.4 graceful-restart'"
    expect 1 'grep -x 0 /proc/sys/net/ipv4/ip_forward && grep -x 0 /proc/sys/net/ipv6/conf/all/forwarding'
    expect 1 "vtysh -c 'show running-config' | grep 'up0 password s3cret' && grep -x ${before##*$'\n'} /run/frr/bgpd.pid"
}

# The peers of router_config.
hosts() {
    echo host1 host2
}

start_router() {
    local n
    bare_hosts 4
    for n in 1 2; do
        ip link add up0 netns "$(<"$work/192.0.2.$n.pid")" type veth peer name "host$n-up0" netns "$(<"$work/192.0.2.4.pid")"
        expect "$n" "ip link set up0 up && ip address add 10.255.0.$n/32 dev lo"
        expect 4 "ip link set host$n-up0 up"
    done
    expect 4 'sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 &&
        ip address add 198.51.100.1/32 dev lo && ip address add 2001:db8:1::1/128 dev lo &&
        ip link add br0 up type bridge && ip link add vx0 master br0 up type vxlan id 4711 local 192.0.2.4 dstport 4789 nolearning &&
        ip netns add metal && ip link add port0 master br0 up type veth peer name eth0 netns metal &&
        ip -n metal address add 10.1.0.200/24 dev eth0 && ip -n metal link set eth0 up'
    router_config | cat - "$here/bgp-router.conf" | put 4 $FRR_CONF
    expect 4 "sed -i -E 's/^(bgpd|bfdd)=no/\1=yes/' /etc/frr/daemons && systemctl start frr"
}

# received N FAMILY: the prefixes that host N sends to the router, one a line.
received() {
    on 4 "vtysh -c 'show bgp $2 unicast neighbors host$1-up0 received-routes json'" | jq -r '.receivedRoutes | keys[]'
}

frr_traffic() {
    local n
    start_router
    set_peers 1 '[{interface: up0, bfd: true, password: s3cret, evpn: true}]'
    set_peers 2 '[{interface: up0, underlay: true, bfd: true}]'
    set_peers 3 '[{address: 192.0.2.4, as: 65100, gateway: false, evpn: true}]'
    play site
    put 1 /run/bgp.yaml <"$here/bgp.yaml"
    expect 1 'fabricctl apply --wait -f /run/bgp.yaml'
    expect 3 'ip netns add shop && fabricctl endpoint attach shop/web --netns shop'
    reports 3 'get gateway shop/out' '.status.active == "host1,host2"'
    eventually 3 'ip netns exec shop sh -c "ping -c 1 -W 1 198.51.100.1 && ping -c 1 -W 1 2001:db8:1::1"'
    eventually 4 'ping -c 1 -W 1 -I 198.51.100.1 203.0.113.17'
    eventually 4 'ip netns exec metal ping -c 1 -W 1 10.1.0.11'
    eventually 4 "ip route show 203.0.113.10 | grep -c nexthop | grep -x 2 && vtysh -c 'show bfd peers brief' | grep -w up"
    [[ $(received 1 ipv4 | xargs) == '203.0.113.10/32 203.0.113.16/28' ]] || fail "host 1 sends $(received 1 ipv4)"
    [[ $(received 2 ipv4 | xargs) == '10.255.0.2/32 203.0.113.10/32 203.0.113.16/28' ]] || fail "host 2 sends $(received 2 ipv4)"
    # As a switch, FRR 8.4 does not keep EVPN routes during a graceful restart, so this checks only what the hosts offer.
    expect 4 "vtysh -c 'show bgp neighbors 192.0.2.3' | grep -F 'L2VPN EVPN(preserved)'"
    expect 4 "! vtysh -c 'show bgp neighbors host1-up0' | grep -F 'preserved)'"
    expect 1 '! ip route | grep bgp'
    expect 2 'ip route show table 78 | grep ^default && ! ip route | grep ^default && ping -c 1 -I 10.255.0.2 198.51.100.1'
    expect 3 'fabricctl node drain host1'
    eventually 4 "ip route show 203.0.113.10 | grep 'dev host2' && ! ip route show 203.0.113.10 | grep 'dev host1'"
    expect 1 'fabricctl node undrain host1 && fabricctl delete -f /run/bgp.yaml'
    for n in 1 2; do expect "$n" "ip link delete up0 && ip address delete 10.255.0.$n/32 dev lo"; done
    for n in 1 2 3 4; do expect "$n" 'systemctl stop frr'; done
}

# Without peers, the role leaves FRR as it is.
frr_left_alone() {
    rm -r "$work/host_vars"
    play site
    unchanged
}
