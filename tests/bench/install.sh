#!/usr/bin/env bash
# Measures the time from a .deb on disk to a healthy member of an existing cluster, by hand and with the playbook.
# Needs root and FABRIC_BIN. The hosts are namespaces, so the times exclude SSH and systemd.
set -euo pipefail
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/hosts.sh"

prepare() {
    "$repo/deploy/setup.sh" --for ansible
    "$repo/deploy/package.sh" --out "$work" >/dev/null
}

isolate
inventory 2 "fabric_package=$work/fabric-node.deb"
bare_hosts 1 2
play site --limit Host1.example.com
for _ in 1 2 3; do
    bare_hosts 2
    TIMEFORMAT='by hand:  %1R s'
    time expect 2 "dpkg --install $work/fabric-node.deb &&
        fabric-node join $(on 1 'fabricctl token create') --name host2 --advertise 192.0.2.2 &&
        systemctl start fabric-node && fabricctl status --wait"
    expect 1 'fabricctl node remove host2'
    bare_hosts 2
    TIMEFORMAT='playbook: %1R s'
    time play site --limit Host2.example.com
    expect 1 'fabricctl node remove host2'
done
