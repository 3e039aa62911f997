#!/usr/bin/env bash
# Installs, upgrades and removes the RPM on two hosts of tests/ansible/hosts.sh, with Debian's rpm. Needs root and FABRIC_BIN.
set -euo pipefail
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/hosts.sh"

# What a minimal Enterprise Linux 9 provides, with its glibc 2.34.
readonly -a BASE_SYSTEM=('/bin/(ba)?sh' /usr/bin/nsenter coreutils grep systemd 'rtld\(GNU_HASH\)' 'libgcc_s\.so\.1.*'
    '(libc|libm|ld-linux-.*)\.so\.[0-9]\((GLIBC_2\.([12]?[0-9]|3[0-4])(\.[0-9])?)?\)\(64bit\)')

prepare() {
    "$repo/deploy/setup.sh" --for ansible --for bgp
    install -D --strip -t "$work/bin" "${programs[@]/#/$FABRIC_BIN/}"
    FABRIC_BIN=$work/bin SOURCE_DATE_EPOCH=$(date -d yesterday +%s) "$repo/deploy/package.sh" --fast --out "$work/old"
    FABRIC_BIN=$work/bin SOURCE_DATE_EPOCH=$(date +%s) "$repo/deploy/package.sh" --fast --out "$work/new"
    build_base_system
}

# An empty package that satisfies only the dependencies in BASE_SYSTEM.
build_base_system() {
    {
        printf '%s\n' 'Name: base' 'Version: 1' 'Release: 1' 'Summary: base' 'License: MIT'
        rpm --dbpath "$work/rpmdb" -qp --requires "$work/new/fabric-node.rpm" | grep -Ex "${BASE_SYSTEM[@]/#/-e}" | sed 's/^/Provides: /'
        printf '%s\n' %description %files
    } >"$work/base.spec"
    quietly "$work/output" rpmbuild -bb --dbpath "$work/rpmdb" -D "_topdir $work" "$work/base.spec"
}

# Replaces apt on host 2 with a mock dnf, whose packages restore the files that are hidden here.
mock_dnf() {
    cat >"$work/dnf" <<'DNF'
#!/bin/sh
[ "$1 $2" = 'install --assumeyes' ] && tar -xf "/run/$3.tar" -C /
DNF
    expect 2 "rm /usr/bin/apt-get && install $work/dnf /usr/bin"
    expect 2 'mkdir -p /usr/libexec/frr && mv /usr/lib/frr/frr-reload.py /usr/libexec/frr'
    expect 2 'tar --remove-files -cf /run/frr.tar /etc/frr /usr/libexec/frr && tar --remove-files -cf /run/nftables.tar /usr/sbin/nft'
}

isolate
bare_hosts 1 2
for n in 1 2; do
    # Debian's rpm keeps its database in the home directory, which the hosts share.
    expect $n "mkdir -p /run/systemd/system /etc/rpm && echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros && rpm -i $work/RPMS/*/base-*.rpm"
done
inventory 2 "fabric_package=$work/old/fabric-node.rpm"

say "installing enables the daemon"
expect 1 "rpm -i $work/old/fabric-node.rpm && systemctl is-enabled fabric-node && test -s /etc/fabric/fabric-node.toml"
expect 1 'test -x /etc/libvirt/hooks/qemu.d/fabric && test -s /usr/share/doc/fabric-node/guide/reference/commands.md'
play site
play workloads
pings 1 2
play site
unchanged

say "upgrading, reinstalling and downgrading restart the daemon, and lose no packet"
without_loss play upgrade -e "fabric_package=$work/new/fabric-node.rpm"
expect 2 "test -e $work/new/\$(rpm -q fabric-node).rpm && cp /etc/fabric/fabric-node.toml /run"
for build in new old; do
    pid=$(on 2 'cat /run/daemon.pid')
    without_loss expect 2 "rpm --upgrade --force $work/$build/fabric-node.rpm && fabricctl status --wait"
    expect 2 "! grep -x $pid /run/daemon.pid && systemctl is-enabled fabric-node"
done

say "removing stops forwarding, and keeps the key and the configuration"
expect 2 'rpm -e fabric-node && test ! -e /usr/bin/fabric-node && systemctl show fabric-node | grep =inactive'
expect 2 '! find /sys/fs/bpf/fabric -type f | grep . && cmp /etc/fabric/fabric-node.toml /run/fabric-node.toml'
expect 1 '! ip netns exec web ping -n -c 1 -W 1 10.0.0.12'

say "installing again resumes forwarding"
expect 2 "rpm -i $work/new/fabric-node.rpm"
pings 1 2

say "the roles install FRR and nftables with dnf"
mock_dnf
play dependencies --limit Host2.example.com
expect 2 'nft --version && vtysh -c "show running-config" | grep "router bgp 65002"'
expect 2 'tar --remove-files -cf /run/frr-pythontools.tar /usr/libexec/frr && tar -cf /run/frr.tar /etc/frr'
play dependencies --limit Host2.example.com
play dependencies --limit Host2.example.com
unchanged

say "a space in TMPDIR is refused before rpmbuild deletes another directory"
mkdir -p "$work/my files" "$work/my/data"
! TMPDIR="$work/my files" "$repo/deploy/package.sh" --out "$work" &>"$work/output" || fail "the build should have failed"
printed 'TMPDIR without spaces'
[[ -d $work/my/data ]] || fail "the build deleted another directory"
say "passed"
