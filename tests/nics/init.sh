#!/bin/busybox sh
# shellcheck shell=dash
# The guests' init. Runs each line from a virtio port as a command, and replies with its output and exit status.
# An emulated UART loses input under load.
/bin/busybox mount -t proc proc /proc
mkdir -p /sys /run /tmp /var
ln -s /run /var/run
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t bpf bpf /sys/fs/bpf
mount -t tmpfs tmpfs /run
depmod
for module in /lib/modules/*/*.ko; do modprobe "$(basename "$module" .ko)"; done
until port=$(ls /dev/vport*p1); do sleep 0.1; done
exec <>"$port" >&0
echo ready >/dev/console
while read -r command; do
    timeout 600 sh -ec "$command" </dev/null >/tmp/output 2>&1
    status=$?
    cat /tmp/output
    rm /tmp/output
    printf '\0%s\n' "$status"
done
