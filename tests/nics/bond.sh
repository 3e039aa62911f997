# shellcheck shell=bash
# The part of run.sh in which one active-backup bond carries the underlay, the host's VLAN device, provider networks and a gateway.
# Guest 3 is a machine of the site, without Fabric. All taps are on br0.
#
#   host 1: bond0 of virtio-net (tap4) and e1000e (tap5)    host 2: bond0 of virtio-net (tap6)    guest 3: tap7
# shellcheck disable=SC2154 # run.sh sets vm and work

# vlan_device N PARENT VLAN
vlan_device() {
    expect "$1" "$IP link add link $2 name vlan$3 up type vlan id $3; $IP address add 10.$3.0.$1/24 dev vlan$3;
        $IP address add fd00:$3::$1/64 dev vlan$3 nodad"
}

start_bonds() {
    local n
    for n in 4 5 6 7; do
        ip tuntap add "tap$n" mode tap
        ip link set "tap$n" master br0 up
        # The receiver then verifies real checksums; see start_capture.
        ethtool -K "tap$n" tx off >/dev/null
    done
    boot 1 4:virtio-net-pci 5:e1000e
    boot 2 6:virtio-net-pci
    boot 3 7:virtio-net-pci
    for n in 1 2 3; do
        booted "$n"
        expect "$n" 'traffic serve'
    done
    for n in 1 2; do
        # Loading the module has created bond0.
        expect "$n" "$IP link set bond0 type bond mode active-backup miimon 100; $IP link set bond0 up; cd /sys/class/net;
            for nic in eth*; do $IP link set \$nic master bond0; done;
            $IP link set bond0 type bond primary \$(ls /sys/bus/virtio/devices/*/net);
            $IP address add 192.0.2.$n/24 dev bond0; $IP route add default via 192.0.2.254;
            mkdir /etc/fabric; echo 'providers.physnet1 = \"bond0\"' >/etc/fabric/fabric-node.toml"
        vlan_device "$n" bond0 120
        vlan_device "$n" bond0 40
    done
    expect 3 "$IP link set eth0 up; $IP address add 192.0.2.3/24 dev eth0"
    for n in 30 40 120 121; do vlan_device 3 eth0 "$n"; done
    for n in eth0 eth1 bond0; do expect 1 "ethtool -k $n | grep 'rx-vlan-filter: on'"; done
}

# reaches GUEST-NUMBER|ENDPOINT ADDRESS…: the name of an endpoint ends with the number of its host.
reaches() {
    local n=${1##*-} enter='' address
    [[ $1 == "$n" ]] || enter="nsenter --net=/run/netns/$1"
    for address in "${@:2}"; do
        within 60 on "$n" "$enter ping -c 1 -W 2 $address" >/dev/null || true
        check "$1 reaches $address" on "$n" "$enter traffic tcp $address; $enter traffic gso $address 1200"
    done
}

host_is_reachable() {
    reaches 3 192.0.2.1 10.40.0.1 10.120.0.1
}

bond_carries_everything() {
    host_is_reachable
    reaches 3 10.121.0.11 fd00:121::11 10.120.0.11
    check "full-size frames" on 3 'traffic udp 10.121.0.11 1472'
    reaches vlan-1 10.121.0.12
    reaches shared-1 10.120.0.1 10.120.0.2
    reaches overlay-1 10.0.0.12 10.30.0.3
    reaches overlay-2 10.30.0.3 fd00:30::3
}

# is_learned MAC TAP
is_learned() {
    [[ $(bridge fdb get "$1" br br0) == *"dev $2 "* ]]
}

# fail_over on|off TAP: sets the link of host 1's primary NIC. The switch must follow although the workloads are idle.
fail_over() {
    local gateway listener
    gateway=$(on 1 'cat /sys/class/net/fab30.bond0/address')
    timeout 60 tcpdump -n -c 1 -Q in -i "$2" 'ether src 02:00:00:01:21:11 and vlan 121 and rarp' &>"$vm/$2" &
    listener=$!
    within 60 grep -qs listening "$vm/$2" || die "tcpdump did not start: $(<"$vm/$2")"
    echo "set_link net4 $1" 1<>"$vm/monitor1.in"
    check "the endpoint is announced on $2" wait "$listener"
    check "the switch learns the gateway on $2" within 30 is_learned "$gateway" "$2"
}

test_bond() {
    local name before=$failed
    start_bonds
    start_cluster /bond.yaml
    for name in shared-1 {vlan,overlay}-{1,2}; do
        expect "${name##*-}" "$IP netns add $name; nsenter --net=/run/netns/$name traffic serve"
        eventually "${name##*-}" "fabricctl endpoint attach bond/$name --netns $name"
    done
    bond_carries_everything
    fail_over off tap5
    bond_carries_everything
    fail_over on tap4
    check "no offload-related drops" no_offload_drops 1
    ((failed == before)) || on 1 'tail -n 20 /log; fabricctl drops' >&2

    say "killing the daemon"
    expect 1 'xargs kill -KILL </daemon.pid'
    host_is_reachable
    reaches 3 10.121.0.11
    say "purging"
    eventually 1 'fabric-node purge'
    host_is_reachable
    check "the bond is not promiscuous" on 1 "$IP -d link show bond0 | grep 'promiscuity 0'"
    check "the gateway's device is gone" on 1 "! $IP link show fab30.bond0"
    test_neighbour_tables
    stop_guests
}
