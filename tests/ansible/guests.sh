#!/usr/bin/env bash
# Tests the Debian package and its unit on two Debian 12 guests in QEMU (no KVM), over SSH. Needs root and FABRIC_BIN.
# The guest image is cached in target/guests; delete that directory to rebuild it.
set -euo pipefail
# shellcheck source=tests/ansible/debian.sh
source "$(dirname "${BASH_SOURCE[0]}")/debian.sh"

prepare() {
    "$repo/deploy/setup.sh" --for long
    say "building two revisions of the package"
    SOURCE_DATE_EPOCH=$(date -d yesterday +%s) "$repo/deploy/package.sh" --fast --out "$work/old"
    SOURCE_DATE_EPOCH=$(date +%s) "$repo/deploy/package.sh" --fast --out "$work/new"
    lintian --allow-root --fail-on error "$work"/new/fabric-node_*.deb
    # shellcheck disable=SC2119 # the plain image
    [[ -e $cache/disk ]] || build_image
}

# The package has raised one limit, and kept the site's higher one.
neighbour_limits() {
    expect 2 'cat /proc/sys/net/ipv[46]/neigh/default/gc_thresh3 | xargs | grep -x "65536 100000"'
}

package_to_ping() {
    expect 2 'echo net.ipv6.neigh.default.gc_thresh3=100000 | tee /etc/sysctl.d/10-site.conf | sysctl --load=-'
    play site
    neighbour_limits
    expect 1 'systemctl show -P ActiveState fabric-kube | grep -x inactive'
    play workloads
    pings 1 2
    play site
    unchanged
}

sandbox() {
    # Like the namespace of workloads.yml, these are created after the daemon started.
    expect 2 'ip tuntap add tap0 mode tap && ip link set tap0 up'
    eventually 2 'fabricctl endpoint attach blue/web-2 --interface tap0'
    expect 2 'grep 1 /proc/sys/net/ipv6/conf/tap0/disable_ipv6'
    expect 1 'systemd-run --unit container -p Type=exec -p PrivateNetwork=yes -p User=nobody sleep infinity'
    local netns
    netns=/proc/$(on 1 'systemctl show -P MainPID container')/ns/net
    eventually 1 "fabricctl endpoint attach blue/web-1 --netns $netns"
    # Reads the tap, as a virtual machine would, until the container's ping arrives.
    on 1 "nsenter --net=$netns ping -w 900 -p c0ffee 10.0.0.12 >/dev/null 2>&1 &"
    expect 2 "timeout 300 python3 -c '
import fcntl, os, struct
TUNSETIFF, IFF_TAP = 0x400454CA, 2
tap = os.open(\"/dev/net/tun\", os.O_RDWR)
fcntl.ioctl(tap, TUNSETIFF, struct.pack(\"16sH22x\", b\"tap0\", IFF_TAP))
while bytes.fromhex(\"c0ffee\" * 4) not in os.read(tap, 2048): pass'"
    # A chain loads programs at run time, and a capture opens a packet socket.
    eventually 1 "echo '{kind: Chain, domain: blue, name: mark, spec: {appliesTo: {},
        steps: [{function: builtin/dscp-mark, config: {dscp: 10}}]}}' | fabricctl apply --wait -f -"
    reports 1 'get chain blue/mark' '.status.steps[0] | .packets > 0 and .failures == 0'
    eventually 1 "fabricctl capture blue/web-1 -c 1 -w - | LC_ALL=C grep -aqP '\xc0\xff\xee'"
    expect 1 'fabricctl delete chain blue/mark'
    expect 1 'fabricctl endpoint detach blue/web-1'
    # The host port runs nft.
    eventually 1 'fabricctl endpoint attach blue/web-1 --host'
    expect 1 'nft list chain inet fabric forward && ip route get 10.0.0.12 | grep fabhost'
    expect 1 'fabricctl endpoint detach blue/web-1 && ! nft list table inet fabric'
    expect 2 'fabricctl endpoint detach blue/web-2'
    expect 1 '! journalctl -u fabric-node | grep -Ei "read-only|not permitted|permission denied"'
    on 1 'systemd-analyze security --threshold 40 fabric-node' | tail -n 1
}

# A web server stands in for Kubernetes. The controller asks it for the lease only after the daemon has answered.
kubernetes_controller() {
    local before ca
    # The guest has no system CAs to fall back on.
    ca=$(openssl req -x509 -newkey ed25519 -nodes -keyout /dev/null -subj /CN=ca 2>/dev/null | base64 -w0)
    expect 1 'systemd-run --unit apiserver -p Type=exec python3 -u -m http.server -b 127.0.0.1 -d /srv 6443'
    expect 1 "echo '{current-context: a, contexts: [{name: a, context: {cluster: a}}],
        clusters: [{name: a, cluster: {server: \"http://127.0.0.1:6443\", certificate-authority-data: $ca}}]}' \
        >/etc/fabric/kube-controller.conf"
    expect 1 'printf "%s\n" FABRIC_KUBE_DOMAIN=blue FABRIC_KUBE_NETWORK=lan >/etc/fabric/fabric-kube.env'
    expect 1 'systemctl enable --now fabric-kube'
    eventually 1 'journalctl -u apiserver | grep leases/fabric-kube'
    before=$(on 1 'systemctl show -P InvocationID fabric-kube')
    expect 1 'systemctl restart fabric-node'
    eventually 1 "systemctl is-active fabric-kube && systemctl show -P InvocationID fabric-kube | grep -v $before"
    expect 1 'systemctl disable --now fabric-kube && systemctl stop apiserver && rm /etc/fabric/fabric-kube.env'
}

# The workloads' domain stays encrypted for the later scenarios.
encryption() {
    eventually 1 "fabricctl get domain red -o yaml | sed 's/^spec:/&\n  encryption: required/' | fabricctl apply --wait -f -"
    eventually 1 'fabricctl encryption status --wait'
    pings 1 2
    without_loss expect 1 'fabricctl encryption rotate --wait --timeout 10m'
    reports 2 status '.encryption | .epoch == 2 and .encrypted_peers == 1 and .userspace == false'
    reports 2 'get domain red' '.spec.encryption == "required"'
}

reboot_restores_forwarding() {
    expect 2 'systemd-run --on-active 1 --timer-property AccuracySec=1 systemctl reboot'
    eventually 2 'test ! -e /run/netns && systemctl is-active fabric-node'
    neighbour_limits
    expect 2 'ip netns add web'
    pings 1 2
}

upgrade() {
    local before
    before=$(on 2 'systemctl show -P InvocationID fabric-node')
    without_loss play upgrade -e "fabric_package=$work/new/fabric-node.deb"
    expect 2 "dpkg-query -W fabric-node | grep -F $(dpkg-deb -f "$work/new/fabric-node.deb" Version)"
    expect 2 "systemctl show -P InvocationID fabric-node | grep -v $before"
    printed 'restart the daemon\] \** ok: \[Host2' # The package restarted it, so the role did not have to.
}

configuration_error() {
    expect 2 'echo nonsense >>/etc/fabric/fabric-node.toml && ! systemctl restart fabric-node'
    eventually 2 'systemctl is-failed fabric-node'
    expect 2 'systemctl show -P NRestarts fabric-node | grep -x 0'
    pings 1 2
    expect 2 'sed -i /nonsense/d /etc/fabric/fabric-node.toml && systemctl start fabric-node'
    # A crash, in contrast, restarts the daemon.
    expect 2 'systemctl kill --kill-who main --signal KILL fabric-node'
    eventually 2 'systemctl show -P NRestarts fabric-node | grep -x 1 && systemctl is-active fabric-node'
}

remove_and_purge() {
    expect 2 'dpkg --remove fabric-node && ! systemctl is-active fabric-node && ! ls -d /sys/fs/bpf/fabric/*/'
    expect 2 'test -s /var/lib/fabric/node.key && test -s /var/lib/fabric/store.redb'
    expect 2 'dpkg --install /var/cache/fabric/fabric-node.deb'
    pings 1 2
    expect 2 'touch /var/log/fabric/flows.jsonl'
    expect 2 'dpkg --purge fabric-node && test ! -e /var/lib/fabric && test ! -e /etc/fabric && test ! -e /var/log/fabric'
}

isolate
inventory 2 "fabric_package=$work/old/fabric-node.deb" "ansible_ssh_common_args=-F $work/ssh_config" ansible_ssh_timeout=120
for scenario in boot package_to_ping sandbox kubernetes_controller encryption reboot_restores_forwarding upgrade configuration_error \
    remove_and_purge; do
    say "$scenario"
    "$scenario"
done
say "all scenarios passed"
