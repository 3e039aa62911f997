#!/usr/bin/env bash
# Connects a container of Debian's Incus through a binding without a node, as deploy/guide/vms.md describes.
# Incus changes machine-wide settings, so the two hosts are QEMU guests. Needs root and FABRIC_BIN.
set -euo pipefail
# shellcheck source=tests/ansible/debian.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/debian.sh"

cache+=-incus

prepare() {
    "$repo/deploy/setup.sh" --for incus
    [[ -e $cache/disk ]] || build_image --include=incus-base 'deb http://deb.debian.org/debian bookworm'{,-backports}' main'
    install -Ds -t "$work/files/usr/bin" "$FABRIC_BIN"/{fabric-node,fabricctl}
    install -D -m 644 -t "$work/files/etc/systemd/system" "$repo/deploy/systemd/fabric-node.service"
    install -D -t "$work/files/srv" /bin/busybox "$repo/tests/incus/domain.yaml"
    build_container
    tar -cf "$work/files.tar" -C "$work/files" usr etc srv
}

# BusyBox with a DHCP client and a web server.
build_container() {
    local root=$work/container/rootfs
    mkdir -p "$root"/{bin,sbin,dev,etc,proc,sys}
    cp /bin/busybox "$root/bin"
    ln -s ../bin/busybox "$root/sbin/init"
    printf '::respawn:/bin/busybox %s\n' 'udhcpc -f -T 1 -A 1 -s /lease' 'httpd -f -h /bin' >"$root/etc/inittab"
    install /dev/stdin "$root/lease" <<'SCRIPT'
#!/bin/busybox sh
ifconfig eth0 up
[ "$1" != bound ] || ifconfig eth0 "$ip" netmask "$subnet"
SCRIPT
    echo '{architecture: x86_64, creation_date: 1}' >"$work/container/metadata.yaml"
    tar -cf "$work/files/srv/container.tar" -C "$work/container" metadata.yaml rootfs
}

set_up_hosts() {
    local n command=init
    # SSH is slow under emulation, so the files come on a disk, and commands share a connection.
    boot -drive "file=$work/files.tar,format=raw,if=virtio,readonly=on"
    printf '%s\n' 'ControlMaster auto' 'ControlPersist yes' "ControlPath $work/%h" >>"$work/ssh_config"
    for n in 1 2; do
        expect "$n" 'tar -xf /dev/vdb -C /'
        expect "$n" "fabric-node $command --name host$n --advertise 192.0.2.$n && systemctl enable --now fabric-node"
        ((n > 1)) || command="join $(on 1 'fabricctl token create')"
        expect "$n" 'incus storage create default dir && incus profile device add default root disk path=/ pool=default'
    done
    expect 1 'fabricctl apply --wait -f /srv/domain.yaml && ip netns add client'
    eventually 1 'fabricctl endpoint attach red/client --netns client'
    expect 1 'incus image import /srv/container.tar --alias busybox && incus create busybox vm-1'
    expect 1 "$(grep '^incus config device add' "$repo/deploy/guide/vms.md")"
}

# serves_on N: the container has its lease, and a workload downloads from it.
serves_on() {
    reports 1 'get endpoint red/vm-1' ".status.attachment.name == \"host$1\""
    deadline=300 eventually 1 'ip netns exec client timeout 60 /srv/busybox wget -qO- http://10.1.0.11/busybox | cmp - /srv/busybox'
}

is_detached() {
    reports 1 'get endpoint red/vm-1' '.status.attachment == null'
}

start() {
    is_detached
    expect 1 'incus start vm-1'
    serves_on 1
}

restart() {
    expect 1 'incus restart vm-1'
    serves_on 1
}

stop() {
    expect 1 'incus stop vm-1'
    is_detached
}

move() {
    expect 2 'incus config set core.https_address=192.0.2.2:8443'
    expect 1 "incus remote add host2 $(on 2 'incus config trust add --quiet host1')"
    expect 1 'incus move --mode push vm-1 host2: && incus start host2:vm-1'
    serves_on 2
}

restart_without_daemon() {
    expect 2 'systemctl stop fabric-node && incus restart vm-1 && systemctl start fabric-node'
    serves_on 2
}

delete() {
    expect 2 'incus delete --force vm-1'
    is_detached
}

isolate
for scenario in set_up_hosts start restart stop start stop move restart_without_daemon delete; do
    say "$scenario"
    "$scenario"
done
say "all scenarios passed"
