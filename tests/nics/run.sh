#!/usr/bin/env bash
# Runs two Fabric hosts as QEMU guests, and verifies traffic and checksums through emulated NICs with offloads on.
# A veth neither computes checksums nor segments, so the lab cannot show such faults. Needs root and FABRIC_BIN.
#
#   host 2 eth0 ─ tap2 ─ br0 ─ tap1 ─ eth0 host 1 eth1 ─ tap3 ─ br1 ─ uplink ─ namespace "outside"
#
# FABRIC_NICS selects among the parts: virtio-net-pci, e1000e and bond.
set -euo pipefail
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/harness.sh"
# shellcheck source=deploy/lab/vm.sh
source "$repo/deploy/lab/vm.sh"
# shellcheck source=tests/nics/bond.sh
source "$repo/tests/nics/bond.sh"
# shellcheck source=tests/nics/neighbours.sh
source "$repo/tests/nics/neighbours.sh"

readonly -a MODULES=(virtio_console e1000e veth sch_ingress cls_bpf udp_tunnel ip6_udp_tunnel vxlan tls bonding llc stp garp mrp 8021q)
readonly -a OFFLOADS=(rx-checksumming tx-checksumming tx-tcp-segmentation tx-tcp6-segmentation generic-segmentation-offload
    generic-receive-offload)
# BusyBox's shell prefers its own `ip` to one in PATH.
readonly IP=/sbin/ip WORKLOAD='nsenter --net=/run/netns/web'
passed=0 failed=0

prepare() {
    local kernel module root=$work/root
    "$repo/deploy/setup.sh" --for nics
    # The cloud kernel has no e1000e.
    kernel=$(vm_kernel linux-image-amd64)
    vm=$work vm_image "$kernel"
    for module in "${MODULES[@]}"; do
        find "$kernel" -name "$module.ko" -exec cp -t "$root/lib/modules/$(ls "$kernel/lib/modules")" {} +
    done
    install -Ds -t "$root/sbin" "$FABRIC_BIN"/{fabric-node,fabricctl} "$(command -v ip)" "$(command -v ethtool)"
    gcc -O2 -Wall -Werror -o "$root/sbin/traffic" "$repo/tests/nics/traffic.c"
    ldd "$root"/sbin/* | grep -oP '\s\K/\S+' | sort -u | xargs cp --parents -t "$root"
    install "$repo/tests/nics/init.sh" "$root/init"
    cp "$repo"/tests/nics/*.yaml "$repo/deploy/systemd/raise-limits.sh" "$root"
    install -D -t "$root/usr/lib/sysctl.d" "$repo/deploy/systemd/00-fabric.conf"
    (cd "$root" && find . | cpio --quiet -o -H newc) >"$work/initrd"
}

make_wire() {
    local n
    mount -t tmpfs tmpfs /run
    ip link add br1 up type bridge
    for n in 1 2 3; do
        ip tuntap add "tap$n" mode tap
        ip link set "tap$n" master "br$((n / 3))" up
    done
    ip netns add outside
    ip link add uplink master br1 up type veth peer name eth0 netns outside
    ip -n outside link set eth0 up
    ip -n outside address add 203.0.113.1/24 dev eth0
    ip -n outside address add 2001:db8::1/64 dev eth0 nodad
    ip netns exec outside "$work/root/sbin/traffic" serve
}

# boot N TAP-NUMBER:CARD…
boot() {
    local n=$1 nic tap
    local -a nics=()
    for nic in "${@:2}"; do
        tap=${nic%:*}
        nics+=(-netdev "tap,id=net$tap,ifname=tap$tap,script=no,downscript=no"
            -device "${nic#*:},netdev=net$tap,mac=02:00:00:00:00:0$tap,romfile=")
    done
    mkfifo "$vm"/{,monitor}"$n".{in,out}
    qemu-system-x86_64 -accel tcg -cpu qemu64,+rdrand -m 1024 -nodefaults -display none -no-reboot "${nics[@]}" \
        -kernel "$work/vmlinuz" -initrd "$work/initrd" -append "$VM_KERNEL_OPTIONS hostname=host$n" \
        -serial "file:$vm/console$n" -chardev "pipe,id=shell,path=$vm/$n" -device virtio-serial-pci \
        -device virtserialport,chardev=shell -monitor "pipe:$vm/monitor$n" 2>"$vm/qemu$n" &
    guests+=("$!")
}

booted() {
    within 900 grep -qs ^ready "$vm/console$1" || die "guest $1 did not boot"
    expect "$1" "$IP link set lo up"
}

stop_guests() {
    kill "${guests[@]}"
    wait "${guests[@]}"
}

# on N SHELL-COMMAND: see init.sh.
on() {
    local output status
    echo "${2//$'\n'/ }" 1<>"$vm/$1.in"
    { read -r -t 660 -d '' output && read -r -t 60 status; } <>"$vm/$1.out" || die "host $1 does not respond"
    echo "$output"
    return "$status"
}

# start_daemon N init|"join TOKEN"
start_daemon() {
    expect "$1" "fabric-node $2; fabric-node run >/log 2>&1 & echo \$! >/daemon.pid"
    deadline=600 eventually "$1" 'fabricctl status || ! pidof fabric-node'
    # A verifier log is long.
    expect "$1" 'fabricctl status || { head -n 10 /log; tail -n 20 /log; false; }'
}

start_hosts() {
    local n
    boot 1 {1,3}":$part"
    boot 2 "2:$part"
    for n in 1 2; do
        booted "$n"
        expect "$n" "$IP link set eth0 up; $IP address add 192.0.2.$n/24 dev eth0; $IP route add default via 192.0.2.254"
    done
    expect 1 "$IP link set eth1 up"
    start_cluster /domain.yaml
}

# start_cluster MANIFEST
start_cluster() {
    local token
    start_daemon 1 init
    token=$(on 1 'fabricctl token create -o json' | jq -er .token)
    start_daemon 2 "join $token"
    expect 1 "fabricctl apply --wait -f $1"
}

start_workloads() {
    local n
    for n in 1 2; do
        expect "$n" "$IP netns add web; $IP -n web link set lo up;
            fabricctl endpoint attach nics/web-$n --netns web; $WORKLOAD traffic serve;
            $IP -n web link add nested up type vxlan id 7 remote 10.0.0.1$((3 - n)) dstport 4789 udpcsum dev eth0;
            $IP -n web address add 10.7.0.$n/24 dev nested; $IP -n web address add fd07::$n/64 dev nested nodad"
    done
    for n in 1 2; do
        eventually "$n" "for to in 10.0.0.11 fd00::11 10.7.0.1 fd07::1 203.0.113.1 2001:db8::1;
            do $WORKLOAD ping -c 1 -W 2 \$to; done"
    done
}

# QEMU leaves a NIC's offloads to the kernel behind the tap. That kernel completes them, exactly as the guest requested,
# when a frame leaves by a port without offloads, so the capture is of outbound frames on such ports.
# tap3 keeps its offloads: virtio-net then receives partial checksums and GSO packets from the outside.
start_capture() {
    local port
    for port in tap1 tap2 uplink; do ethtool -K "$port" tx off >/dev/null; done
    dumpcap -q -B 32 -f outbound -i tap1 -i tap2 -i uplink -w "$vm/capture" 2>"$vm/dumpcap" &
    capture=$!
    within 60 grep -qs ^File: "$vm/dumpcap" || die "dumpcap did not start: $(<"$vm/dumpcap")"
}

# Writes a line per frame to $vm/frames: its headers, then the checksum status of each IPv4, UDP and TCP header, outermost
# first. 0 is bad, 1 good and 3 absent. Wireshark calls a TCP checksum of 0xffff bad, but it equals 0 and Linux sends it.
decode_capture() {
    kill "$capture"
    wait "$capture"
    tshark -n -r "$vm/capture" -o{ip,udp,tcp}.check_checksum:true -o tcp.analyze_sequence_numbers:false \
        -d{udp,tcp}.port==7,echo -T fields -e frame.protocols -e{ip,udp,tcp}.checksum.status -e tcp.checksum.ffff \
        -e{ip,ipv6}.reassembled.length 2>"$work/output" |
        awk -F '\t' '{
            gsub(/eth:ethertype:|:ipv6.fraghdr|:echo|:data/, "", $1)
            print $1 ($6 $7 ? ":reassembled" : ""), "ip=" $2, "udp=" $3, "tcp=" ($5 == "" ? $4 : 1)
        }' >"$vm/frames" || fail "tshark failed"
}

# check DESCRIPTION COMMAND…
check() {
    if "${@:2}" >"$work/answer" 2>&1; then
        say "ok      $part: $1"
        ((++passed))
    else
        say "FAILED  $part: $1"
        cat "$work/answer" >&2
        ((++failed))
    fi
}

# echoes N tcp|udp|gso ADDRESS [SIZE]
echoes() {
    check "workload $*" on "$1" "$WORKLOAD traffic ${*:2}"
}

# offloads_are_on N INTERFACE
offloads_are_on() {
    local features offload
    features=$(on "$1" "ethtool -k $2")
    for offload in "${OFFLOADS[@]}"; do
        grep -q "^\s*$offload: on" <<<"$features" || { echo "$offload is not on" && return 1; }
    done
}

# no_offload_drops N: TCP retransmits a dropped GSO packet in single segments, so a transfer can succeed despite them.
no_offload_drops() {
    local drops
    drops=$(on "$1" 'fabricctl drops') && ! grep -E '^(device_receive|device_transmit|kernel|mtu|unsegmentable) ' <<<"$drops"
}

no_bad_checksums() {
    ! sort "$vm/frames" | uniq -c | grep '[=,][04]'
}

# captured MINIMUM FRAME
captured() {
    local count
    count=$(grep -cFx "$2" "$vm/frames") || true
    check "$count frames (at least $1) of $2" test "$count" -ge "$1"
}

send_traffic() {
    local address n
    for address in 10.0.0.12 fd00::12; do
        echoes 1 tcp "$address"
        echoes 1 udp "$address" 1200
        echoes 1 gso "$address" 1200
        echoes 1 udp "$address" 4000
    done
    echoes 1 tcp 10.7.0.2
    echoes 1 tcp fd07::2
    # Workload 1 is on the gateway node, and workload 2 reaches it through the tunnel.
    for n in 1 2; do
        for address in 203.0.113.1 2001:db8::1; do
            echoes "$n" tcp "$address"
            echoes "$n" udp "$address" 1200
            echoes "$n" gso "$address" 1200
        done
        # The gateway must fragment these replies: they fit the external MTU of 1500, but not the workloads' 1430.
        echoes "$n" udp 203.0.113.1 1450
        echoes "$n" udp 203.0.113.1 4000
    done
}

check_checksums() {
    check "no bad checksum on the wire" no_bad_checksums
    # Between hosts. The outer UDP header has no checksum.
    captured 2000 'ip:udp:vxlan:ip:tcp ip=1,1 udp=3 tcp=1'
    captured 2000 'ip:udp:vxlan:ipv6:tcp ip=1 udp=3 tcp=1'
    captured 2000 'ip:udp:vxlan:ip:udp ip=1,1 udp=3,1 tcp='
    captured 2000 'ip:udp:vxlan:ipv6:udp ip=1 udp=3,1 tcp='
    captured 500 'ip:udp:vxlan:ip:udp:reassembled ip=1,1 udp=3,1 tcp='
    captured 500 'ip:udp:vxlan:ipv6:udp:reassembled ip=1 udp=3,1 tcp='
    # In the nested tunnel.
    captured 2000 'ip:udp:vxlan:ip:udp:vxlan:ip:tcp ip=1,1,1 udp=3,1 tcp=1'
    captured 2000 'ip:udp:vxlan:ip:udp:vxlan:ipv6:tcp ip=1,1 udp=3,1 tcp=1'
    # From the gateway to the outside.
    captured 2000 'ip:tcp ip=1 udp= tcp=1'
    captured 2000 'ipv6:tcp ip= udp= tcp=1'
    captured 2000 'ip:udp ip=1 udp=1 tcp='
    captured 2000 'ipv6:udp ip= udp=1 tcp='
    captured 500 'ip:udp:reassembled ip=1 udp=1 tcp='
}

test_card() {
    local before=$failed n
    start_hosts
    start_workloads
    start_capture
    say "sending traffic"
    send_traffic
    for n in 1 2; do
        check "no offload-related drops on host $n" no_offload_drops "$n"
        check "offloads of host $n's uplink" offloads_are_on "$n" eth0
    done
    check "offloads of the external interface" offloads_are_on 1 eth1
    ((failed == before)) || for n in 1 2; do
        on "$n" "tail /log; fabricctl drops; $WORKLOAD grep -E '^(Tcp|Udp):' /proc/net/snmp" >&2
    done
    stop_guests
    decode_capture
    check_checksums
}

isolate
touch "$work/output"
trap '(($? == 0)) || tail -n 20 "$work"/*/{qemu,console}? >&2' EXIT
make_wire
for part in ${FABRIC_NICS:-virtio-net-pci e1000e bond}; do
    vm=$work/$part guests=()
    mkdir "$vm"
    say "booting two hosts with $part"
    if [[ $part == bond ]]; then test_bond; else test_card; fi
done
result=ok
((failed == 0)) || result=FAILED
echo "test result: $result. $passed passed; $failed failed; 0 ignored"
((failed == 0))
