# shellcheck shell=bash
# Two Debian 12 hosts in QEMU (no KVM), reached over SSH. Their image is cached in $cache; delete that directory to rebuild it.
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/harness.sh"

cache=${CARGO_TARGET_DIR:-$repo/target}/guests
deadline=900

# build_image [MMDEBSTRAP-ARGUMENT…]
build_image() {
    local root=$work/root
    say "building the guest image"
    quietly "$work/output" unshare --mount mmdebstrap --variant=minbase \
        --include=linux-image-cloud-amd64,systemd-sysv,udev,dbus,openssh-server,python3,iproute2,iputils-ping,procps,nftables \
        bookworm "$root" "$@"
    rm -rf "$cache"
    mkdir -p "$cache"
    ssh-keygen -q -t ed25519 -N '' -f "$cache/key"
    install -D -m 600 "$cache/key.pub" "$root/root/.ssh/authorized_keys"
    rm -f "$root"/etc/{hostname,resolv.conf}
    install /dev/stdin "$root/etc/rc.local" <<'SCRIPT'
#!/bin/sh
ip address add "$ADDRESS" dev eth0 && ip link set eth0 up
SCRIPT
    cp -L "$root"/{vmlinuz,initrd.img} "$cache"
    mke2fs -q -t ext4 -d "$root" "$cache/disk.new" 3G
    mv "$cache/disk.new" "$cache/disk"
}

on() {
    timeout "$deadline" ssh -n -F "$work/ssh_config" "root@192.0.2.$1" "$2"
}

# Emulation is slow: skip the work that the test does not need, and allow more time for the rest.
KERNEL_OPTIONS=(root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 no_timer_check mitigations=off cryptomgr.notests fsck.mode=skip
    systemd.default_timeout_start_sec=600 systemd.mask={timers,getty}.target systemd.mask={systemd-udev-trigger,e2scrub_reap}.service)

# boot [QEMU-ARGUMENT…]
boot() {
    local n
    printf '%s\n' "IdentityFile $cache/key" 'IdentitiesOnly yes' 'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' \
        'BatchMode yes' 'LogLevel ERROR' 'ConnectTimeout 60' >"$work/ssh_config"
    ip address add 192.0.2.254/24 dev br0
    for n in 1 2; do
        ip tuntap add "guest$n" mode tap
        ip link set "guest$n" master br0 up
        TMPDIR=$work qemu-system-x86_64 -machine q35 -accel tcg -cpu qemu64,+rdrand -m 2048 -display none -serial "file:$work/console$n" \
            -drive "file=$cache/disk,format=raw,if=virtio,snapshot=on" -kernel "$cache/vmlinuz" -initrd "$cache/initrd.img" \
            -nic "tap,ifname=guest$n,script=no,downscript=no,model=virtio-net-pci,mac=02:00:00:00:00:0$n" \
            -append "${KERNEL_OPTIONS[*]} systemd.setenv=ADDRESS=192.0.2.$n/24" "$@" &
    done
    for n in 1 2; do
        within 900 on "$n" true 2>/dev/null || die "guest $n did not boot: $(tail -n 30 "$work/console$n")"
    done
}
