#!/usr/bin/env bash
# Installs the Debian package in a Debian 13 root, and runs setup.sh and the lab's demo there. Needs root and FABRIC_BIN.
# The root is cached in $cache; delete that file to rebuild it.
set -euo pipefail
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/harness.sh"

cache=${CARGO_TARGET_DIR:-$repo/target}/debian13.tar

prepare() {
    "$repo/deploy/setup.sh" --for long
    "$repo/deploy/package.sh" --fast --out "$work"
    [[ ! -e $cache ]] || return 0
    say "building the Debian 13 root"
    quietly "$work/output" unshare --mount mmdebstrap --variant=apt \
        --include=mount,iproute2,nftables,iputils-ping,jq,procps,curl,openssl,nginx-light,tcpdump,wireguard-go trixie "$work/root.tar"
    install -D -m 644 "$work/root.tar" "$cache"
}

inside() {
    chroot "$root" env -i PATH=/usr/sbin:/usr/bin HOME=/root LC_ALL=C.UTF-8 "$@"
}

isolate
root=$work/root
mount --mkdir -t tmpfs -o mode=755 tmpfs "$root"
tar -xf "$cache" -C "$root"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount --rbind /dev "$root/dev"
cp -r "$repo/deploy" "$root/srv"
cp "$work/fabric-node.deb" "$root/srv"

say "the package installs"
quietly "$work/output" inside apt-get install --yes /srv/fabric-node.deb
inside test -s /usr/share/doc/fabric-node/guide/reference/commands.md

say "setup.sh names the missing tools, and needs no compiler for installed programs"
! inside /srv/deploy/setup.sh --for bgp 2>"$work/output" || fail "setup.sh should have failed"
printed 'Rust .* or later.*gcc.*protoc.*clang.*rust-src.*bpf-linker.*bird '
inside FABRIC_BIN=/usr/bin /srv/deploy/setup.sh

say "the demo works"
inside FABRIC_BIN=/usr/bin /srv/deploy/lab.sh up
inside /srv/deploy/lab.sh down
quietly "$work/output" inside apt-get purge --yes fabric-node
say "passed"
