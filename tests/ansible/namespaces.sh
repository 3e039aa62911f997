#!/usr/bin/env bash
# Runs the playbooks against three hosts made of namespaces, installing from the tarball. Needs root and FABRIC_BIN.
# FABRIC_LONG=1 runs every scenario with both ansible-core versions. FABRIC_PREVIOUS=DIR is the release to upgrade from.
set -euo pipefail
# shellcheck source=tests/ansible/bgp.sh
source "$(dirname "${BASH_SOURCE[0]}")/bgp.sh"

readonly NOT_A_MEMBER='test ! -e /var/lib/fabric/node.json'

prepare() {
    "$repo/deploy/setup.sh" --for ansible --for bgp ${FABRIC_LONG:+--for long}
    build_tarball
}

daemon_pids() {
    local n
    for n; do on "$n" 'cat /run/daemon.pid'; done
}

install_twice() {
    bare_hosts 1 2 3
    set_peers 1 '[{interface: up0, bfd: true, password: first-s3cret}]'
    echo 'fabric_providers: {physnet1: eth0}' >"$work/host_vars/Host3.example.com.yml"
    play site -vvv --diff
    frr_installed
    expect 3 'grep -A 1 -Fx "[providers]" /etc/fabric/fabric-node.toml | grep -x "physnet1 = .eth0."'
    printed 'Join with the token'
    ! grep -F fabric1. "$work/output" || fail "the output contains a token"
    expect 1 'fabricctl token create | grep -F fabric1.'
    expect 1 'test -x /etc/libvirt/hooks/qemu.d/fabric && test -x /usr/lib/cni/fabric-cni && test -x /usr/libexec/netavark/fabric'
    expect 1 'test -x /usr/lib/fabric/raise-limits && test -s /usr/lib/sysctl.d/00-fabric.conf'
    reports 3 status '.node.name == "host3" and .peers.live == 2 and (.cluster.anchors | length) == 3'
    play site
    unchanged
    ! grep -i 'TASK.*token' "$work/output" || fail "the second run used a token"
    play workloads
}

modules() {
    play workloads
    unchanged
    play modules
}

bad_configuration() {
    local before
    before=$(daemon_pids 1 2 3)
    play_fails 'unknown key log.levle' site -e '{fabric_config: {log: {levle: debug}}}'
    [[ $(grep -c failed=1 "$work/output") == 1 ]] || fail "the roll-out continued after the first host"
    [[ $(daemon_pids 1 2 3) == "$before" ]] || fail "a daemon was restarted"
    expect 1 'fabricctl status && ! grep levle /etc/fabric/fabric-node.toml'
    # Older releases refuse these sections, even if they are empty.
    expect 1 '! grep -F -e "[store]" -e "[providers]" /etc/fabric/fabric-node.toml'
    play_fails 'change store.ca_file' site -e '{fabric_config: {store: {etcd: ["https://127.0.0.1:2379"], ca_file: /missing}}}'
    play_fails 'same node name' site -e fabric_node_name=twin
}

workloads_ping() {
    pings 1 2
    pings 3 1
}

configuration_change() {
    local before change='{fabric_config: {log: {format: json}, underlay: {strict_vxlan: true, port: 4789}}}'
    before=$(daemon_pids 1 2 3)
    play site --check --diff -e "$change"
    printed '\+strict_vxlan = true'
    [[ $(daemon_pids 1 2 3) == "$before" ]] || fail "check mode restarted a daemon"
    play_fails 'with a unit' site -e '{fabric_health_timeout: 60}'
    # This passes the check, but the node then cannot reach its peers.
    play_fails 'configuration was restored' site -e '{fabric_config: {mesh: {listen: 127.0.0.1}}, fabric_health_timeout: 5s}'
    expect 1 'fabricctl status --wait && ! grep listen /etc/fabric/fabric-node.toml'
    without_loss play site -e "$change"
    expect 3 'grep "^{" /run/daemon.log'
}

stopped_cluster() {
    local n
    for n in 1 2 3; do on "$n" 'systemctl stop fabric-node'; done
    play_fails 'is not running' upgrade
    play site
    reports 1 status '.peers.live == 2'
}

wiped_first_host() {
    bare_hosts 1
    unreachable 2 unreachable 3 play_fails 'Refusing to create a cluster' site
    unreachable 2 unreachable 3 play_fails 'Refusing to create a cluster' site --limit Host1.example.com
    on 2 'systemctl stop fabric-node'
    on 3 'systemctl stop fabric-node'
    play_fails 'none of its anchors' site
    reports 2 status '.peers.live == 1'
    play_fails 'first run remove.yml' site -vvv
    ! grep -F fabric1. "$work/output" || fail "the output contains a token"
    expect 1 "$NOT_A_MEMBER"
    unreachable 1 play remove -e fabric_remove=Host1.example.com
    play site --limit Host1.example.com
    reports 1 status '.peers.live == 2 and .peers.dead == 0'
    # The new node has replaced the removed anchor, and so would go first.
    reports 2 status '(.cluster.anchors | length) == 3'
    eventually 2 'fabricctl anchor remove host1'
    reports 1 status '(.cluster.anchors | length) == 2'
    play site
    [[ $(grep -o 'item=Host.' "$work/output" | xargs) == 'item=Host2 item=Host3 item=Host1' ]] || fail "the anchors did not go first"
    expect 2 'fabricctl anchor add host1'
}

removal() {
    play_fails 'Name the hosts' remove
    play_fails 'No other host' remove -e fabric_remove=fabric
    play remove -e fabric_remove=Host3.example.com --check
    reports 2 peers 'length == 2'
    play remove -e fabric_remove=Host3.example.com
    reports 2 peers 'map(.name) == ["host1"]'
    expect 3 "$NOT_A_MEMBER && ! fabricctl status"
    play remove -e fabric_remove=Host3.example.com
    unchanged
}

unreachable_first_host() {
    unreachable 1 play_fails unreachable=1 site
    reports 3 status '.peers.live == 2'
    bare_hosts 1 2 3
    unreachable 1 play_fails 'Refusing to create a cluster' site
    expect 2 "$NOT_A_MEMBER"
}

check_mode_on_bare_hosts() {
    bare_hosts 1 2 3
    play_fails 'fabric_create_cluster is false' site -e fabric_create_cluster=false
    play site --check --diff
    printed 'would create the cluster.*would join the cluster'
    expect 1 'test ! -e /usr/bin/fabric-node && test ! -e /etc/fabric'
}

# The cluster is set up by hand, at wire version 1.
upgrade() {
    local n old command=init
    old=$(realpath "${FABRIC_PREVIOUS:-$FABRIC_BIN}")
    bare_hosts 1 2 3
    for n in 1 2 3; do
        expect "$n" "cp '$old/fabric-node' '$old/fabricctl' /usr/bin && mkdir /etc/fabric &&
            echo wire.max=1 >/etc/fabric/fabric-node.toml &&
            fabric-node $command --name host$n --advertise 192.0.2.$n && systemctl start fabric-node && ip netns add web"
        ((n > 1)) || command="join $(on 1 'fabricctl token create --uses 2')"
    done
    expect 1 "fabricctl apply -f '$repo/deploy/examples/demo.yaml'"
    for n in 1 2; do eventually "$n" "fabricctl endpoint attach red/web-$n --netns web"; done
    pings 1 2
    play upgrade --check
    play upgrade --limit Host3.example.com
    reports 1 'cluster upgrade' '.agreed == 1'
    without_loss play upgrade
    reports 1 'cluster upgrade' '.agreed > 1'
    for n in 1 2 3; do cmp "/proc/$(daemon_pids "$n")/exe" "$FABRIC_BIN/fabric-node"; done
    play upgrade
    unchanged
}

isolate
inventory 3 "fabric_package=$work/fabric-node.tar.gz"
versions=("$venv/bin")
scenarios=(install_twice modules bad_configuration workloads_ping foreign_frr)
if [[ -n ${FABRIC_LONG:-} ]]; then
    versions+=(/usr/bin)
    scenarios+=(frr_changes frr_traffic frr_left_alone)
    scenarios+=(configuration_change stopped_cluster wiped_first_host removal unreachable_first_host check_mode_on_bare_hosts upgrade)
fi
for ansible in "${versions[@]}"; do
    say "$("$ansible/ansible-playbook" --version 2>&1 </dev/null | grep ^ansible-playbook)"
    for scenario in "${scenarios[@]}"; do
        say "$scenario"
        "$scenario"
    done
done
say "all scenarios passed"
