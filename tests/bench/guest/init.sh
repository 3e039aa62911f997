#!/sbin/bash
# The guest's init for `tests/bench.sh instructions`: builds one set-up, checks it, measures it and powers off.
# The kernel's command line sets $setup, $rows, $profiles and $seconds. The host reads lines that start with "sample" or "profile".
#
# OVN and Fabric have the same topology. Their files define SETUP_balancer, SETUP_nat and SETUP_disturbances.
#
#   w1 (net1) ─ h1 ─ h2 ─ w2 (net2)
#                     └─ ext0 ─ outside
#
# shellcheck shell=bash disable=SC2154,SC2034 # set by the command line and the sourced files, or for them
export PATH=/sbin:/bin HOME=/tmp
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs tmpfs /run
mkdir /var && ln -s /run /var/run
ln -s /proc/self/fd /dev/fd
echo guest >/etc/hostname
echo root:x:0:0::/tmp:/bin/sh >/etc/passwd
set -euo pipefail
trap '(($? == 0)) || tail -n 5 /run/*/*.log || true; poweroff -f' EXIT
for part in say ways fabric ovn encryption vlan profile; do
    # shellcheck source=/dev/null
    source "/bench/$part.sh"
done

readonly CLIENT=10.10.1.11 SERVER=10.10.2.12 VIRTUAL=10.10.2.100 OUTSIDE=203.0.113.1 SNAT=203.0.113.10
# The pause keeps connections at about 1,000 per second, below Fabric's quotas.
declare -rA LOAD=(
    [round-trip]='--warm-up 200 --batches 31 --count 50'
    [packet]='--warm-up 200 --batches 31 --count 100'
    [connection]='--warm-up 200 --batches 51 --count 40 --pause-ms 30'
    [megabyte]='--warm-up 20 --batches 21 --count 4'
)
# Each row has its own port, so that it does not meet another row's closed connections.
declare -rA PORT=([round-trip]=5001 [packet]=5002 [connection]=5003 [megabyte]=5004)
id=guest samples=/tmp/samples mtu=$WORKLOAD_MTU

main() {
    local row name
    while read -r name; do insmod "/modules/$name"; done </modules/order
    "make_$setup"
    for name in "${client[$setup]}" "${server[$setup]}"; do
        ip -n "$name" link set eth0 mtu "$mtu"
    done
    use_path plain
    ! has_policy || check_policy
    for row in ${rows//,/ }; do
        if has_router && [[ $row != idle && ! -e /run/netns/outside ]]; then add_services; fi
        if [[ $row == *:* ]]; then
            has_router || continue
            [[ $row == "$path":* ]] || use_path "${row%:*}"
        fi
        measure "$row" "${row#*:}"
    done
    echo finished
}

has_router() { [[ $setup == ovn || $setup == fabric ]]; }
has_policy() { has_router || [[ $setup == bridge || $setup == provider ]]; }

# For ways.sh.
tool() { echo "${1##*/}"; }

make_hosts() {
    local n
    for n in h1 h2; do namespace "$n"; done
    ip link add eth0 netns h1 type veth peer name eth0 netns h2
    for n in 1 2; do
        bring_up "h$n" "192.0.2.$n/24"
        mkdir "/run/h$n"
        ipv4_namespace "w$n"
    done
    client+=(["$setup"]=w1) server+=(["$setup"]=w2) address+=(["$setup"]=$SERVER)
}

# IPv6 router solicitations would count as drops or upcalls.
ipv4_namespace() {
    namespace "$1"
    in_namespace "$1" sysctl -qw net.ipv6.conf.default.disable_ipv6=1
}

# bring_up NAMESPACE PREFIX
bring_up() {
    ip -n "$1" address add "$2" dev eth0
    ip -n "$1" link set eth0 up
}

# Most domains have a load balancer and a gateway, which can also slow the traffic that does not use them.
add_services() {
    ipv4_namespace outside
    ip -n h2 link add ext0 up type veth peer name eth0 netns outside
    bring_up outside "$OUTSIDE/24"
    "${setup}_balancer"
    "${setup}_nat"
    # Waits until the gateway is active.
    use_path nat
    use_path plain
    check_policy
}

# use_path plain|balancer|nat
use_path() {
    path=$1 from=${client[$setup]} to=${server[$setup]} connect=${address[$setup]} listen=${address[$setup]} offset=0
    case $path in
        plain) peer=$(ip -n "$from" -4 -o address show eth0 | awk -F '[ /]+' '{ print $4 }') ;;
        balancer) connect=$VIRTUAL offset=10 ;;
        nat) to=outside connect=$OUTSIDE listen=$OUTSIDE peer=$SNAT ;;
    esac
    load_command round-trip
    within 60 timeout 3 "${load[@]}" >/dev/null || die "the $path path carries no traffic"
}

# load_command OPERATION: sets $load to the command that runs the operation once on the current path.
load_command() {
    local port=$((PORT[$1] + offset))
    load=(fabric-load operations "$1" --client "/run/netns/$from" --server "/run/netns/$to"
        --connect "$connect:$port" --listen "$listen:$port")
}

check_policy() {
    expect_blocked w1 w2 "$SERVER:6000"
    expect_blocked w2 w1 "$CLIENT:5001"
}

# expect_blocked CLIENT SERVER ADDRESS:PORT: only a timeout counts, so that no other error passes for a block.
expect_blocked() {
    local status=0
    timeout 2 fabric-load operations connection --client "/run/netns/$1" --server "/run/netns/$2" --connect "$3" || status=$?
    ((status == 128 + 15)) || die "the forbidden connection from $1 to $3 did not time out"
}

# measure ROW OPERATION: sets $cost to the instructions per operation.
measure() {
    local kind
    if [[ $1 == idle ]]; then measure_idle; else measure_operation "$2"; fi
    echo "sample $1@$setup ${cost}e-3"
    for kind in ${profiles//,/ }; do
        "profile_$kind" "$2" | sed "s/^/profile $setup $1 /"
    done
}

# Repeats the measurement until Open vSwitch has cached every flow. A drop by Fabric fails at once.
measure_operation() {
    local attempt before result
    load_command "$1"
    "${load[@]}" --warm-up 50 >/dev/null
    for ((attempt = 1; ; attempt++)); do
        before=$(disturbances)
        # shellcheck disable=SC2086 # several options
        result=$("${load[@]}" ${LOAD[$1]})
        [[ $(disturbances) != "$before" ]] || break
        [[ $setup == ovn && $attempt -lt 20 ]] || die "drops or upcalls during $path $1: $before, then $(disturbances)"
    done
    cost=${result% *}
    [[ ${result#* } == "$peer" ]] || die "the server saw the client as ${result#* }, not as $peer"
}

disturbances() { ! has_policy || "${setup}_disturbances"; }

measure_idle() {
    local before
    # The daemons finish their start-up work.
    sleep 30
    before=$(busy_nanoseconds)
    sleep "$seconds"
    cost=$((($(busy_nanoseconds) - before) / seconds))
}

# /proc/uptime has the same counters, but in steps of ten million instructions.
busy_nanoseconds() {
    awk '$1 == "now" { now = $3 } $1 == ".idle_sleeptime" { printf "%.0f", now - $3; exit }' /proc/timer_list
}

main
