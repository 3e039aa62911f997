#!/usr/bin/env bash
# Runs the playbooks through a downgrade, a backup, a restore and a lost quorum. Needs root and FABRIC_BIN.
# FABRIC_PREVIOUS=DIR is the previous release, which is otherwise built. FABRIC_ANSIBLE=DIR selects another ansible-playbook.
set -euo pipefail
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"

# Ansible must not log, evaluate or recode this.
readonly SECRET='s3cret {{ 1 + 1 }} é'
readonly API_NAMES='{fabric_config: {api: {https: 0.0.0.0, names: [fabric.example.com]}}}'

prepare() {
    "$repo/deploy/setup.sh" --for ansible
    FABRIC_PREVIOUS=${FABRIC_PREVIOUS:-$("$repo/tests/previous.sh")}
    export FABRIC_PREVIOUS
    FABRIC_BIN=$FABRIC_PREVIOUS work=$work/previous build_tarball
    build_tarball
}

no_leak() {
    local n
    ! grep -E 's3cret|fabric1\.' "$work/output" || fail "the output contains a secret"
    for n in 1 2 3; do expect "$n" "! grep -rsl '^{.fabric_backup.:' /run /var/cache/fabric /var/lib/fabric"; done
}

downgrade() {
    local n previous=fabric_package=$work/previous/fabric-node.tar.gz version
    version=$("$FABRIC_PREVIOUS/fabric-node" --version)
    bare_hosts 1 2 3
    play site -e "$previous" -e fabric_cluster_name=prod
    play workloads
    play upgrade -e fabric_finish_upgrade=false -e "$API_NAMES"
    expect 2 'fabricctl ca export /run/ca.pem && fabricctl user create alice --out /run/alice.pem &&
        curl --fail --cacert /run/ca.pem --cert /run/alice.pem --resolve fabric.example.com:7791:192.0.2.2 \
            https://fabric.example.com:7791/v1/whoami'
    without_loss play site -e "$previous"
    for n in 1 2 3; do reports "$n" status ".node.version == \"${version#* }\" and .peers.live == 2"; done
}

backup() {
    expect 2 "echo '{kind: Domain, name: saved, spec: {description: \"$SECRET\"}}' | fabricctl apply -f -"
    eventually 3 'fabricctl get domain saved'
    play backup --check
    [[ ! -e $file ]] || fail "check mode wrote a backup"
    play_fails 'missing/backup' backup -e "fabric_backup_file=$work/missing/backup" -vvv
    no_leak
    unreachable 1 unreachable 2 unreachable 3 play_fails 'No reachable host' backup
    unreachable 1 play backup -vvv --diff
    no_leak
    [[ $(stat -c %a "$file") == 600 ]] || fail "the backup is not private"
    play_fails 'does not exist yet' backup
}

refused_restore() {
    play_fails 'Refusing to restore' restore
    unchanged
    bare_hosts 1 2
    on 3 'systemctl stop fabric-node'
    play_fails 'Refusing to restore' restore --limit Host1.example.com
    unchanged
    unreachable 3 play_fails 'Refusing to create a cluster' restore
    unchanged
    expect 3 'fabric-node reset --yes'
    head -n -1 "$file" >"$work/truncated"
    play_fails 'Cannot restore' restore -e "fabric_backup_file=$work/truncated" -vvv
    no_leak
    play restore --check
    expect 1 'test ! -e /var/lib/fabric/node.json'
}

restore() {
    play restore --limit '!Host3.example.com' -vvv --diff
    no_leak
    expect 1 "echo '{kind: Domain, name: later, spec: {}}' | fabricctl apply -f -"
    play restore
    reports 3 status '.cluster.name == "prod" and .peers.live == 2 and (.cluster.anchors | length) == 3'
    play restore
    unchanged
    expect 3 "fabricctl get domain later && fabricctl get domain saved -o json | grep -F '$SECRET'"
    play_fails 'Refusing to restore' restore -e "fabric_backup_file=$work/truncated"
}

# Hosts 1 and 2 keep a quorum of the former anchors, and have more live peers than the survivor.
recovered_cluster() {
    local n
    for n in 1 2; do on 3 "ip route add blackhole 192.0.2.$n"; done
    reports 3 status '.peers.live == 0'
    expect 3 'fabricctl cluster recover --yes'
    play backup -e "fabric_backup_file=$work/recovered"
    grep -q '"node_name":"host3"' "$work/recovered" || fail "the backup is from a former anchor"
    on 3 'ip route flush type blackhole'
    reports 2 status 'any(.alarms[]; .name == "cluster-recovered")'
    bare_hosts 1
    play_fails 'cluster recover --token' site
    reports 3 peers 'map(.name) == ["host1"]'
    play remove -e fabric_remove=Host2.example.com
}

# Host 3 is the only anchor, and host 1 the only other member.
reinstalled_anchor() {
    bare_hosts 3
    play_fails 'cluster recover' site --limit Host3.example.com
    expect 3 'test ! -e /var/lib/fabric/node.json'
    play backup -e "fabric_backup_file=$work/without-anchor"
    expect 1 'fabricctl cluster recover --yes'
    play site
    reports 3 status '.cluster.name == "prod" and .peers.live == 2'
}

isolate
ansible=${FABRIC_ANSIBLE:-$ansible}
file=$work/backup.jsonl
inventory 3 "fabric_package=$work/fabric-node.tar.gz" "fabric_backup_file=$file"
for scenario in downgrade backup refused_restore restore recovered_cluster reinstalled_anchor; do
    say "$scenario"
    "$scenario"
done
say "all scenarios passed"
