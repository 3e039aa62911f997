#!/usr/bin/env bash
# Runs libvirtd and nova-compute in new mount, PID and UTS namespaces: compute-host.sh DIRECTORY HOST
set -euo pipefail
# shellcheck source=deploy/lab/libvirt.sh
source "$(dirname "$0")/../libvirt.sh"
readonly FILES=$1 DISK=$1/$2

hostname "$2"
rm -rf "${DISK:?}/run"
isolate_libvirt "$DISK"
mount --bind "$FILES/hosts" /etc/hosts
# libvirt refuses to migrate a disk in a local directory that both hosts share.
mkdir -p "$DISK"/{bin,instances}
mount --mkdir --bind "$DISK/instances" "$FILES/instances"
printf '%s\n' 'listen_tls = 0' 'listen_tcp = 1' 'auth_tcp = "none"' >>/etc/libvirt/libvirtd.conf

# A cold migration calls ssh and scp with the other host's address. These work on that host's directory instead.
install /dev/stdin "$DISK/bin/ssh" <<'SCRIPT'
#!/bin/bash
read -r _ host < <(getent hosts "$3")
shift 3
exec "${@/instances/$host/instances}"
SCRIPT
install /dev/stdin "$DISK/bin/scp" <<'SCRIPT'
#!/bin/bash
for path in "${@: -2}"; do
    [[ $path != *:* ]] || path=$(ssh -o BatchMode=yes "${path%%:*}" echo "${path#*:}")
    paths+=("$path")
done
exec cp -r "${paths[@]}"
SCRIPT

for socket in "$FILES"/ports/*; do
    socat "TCP-LISTEN:${socket##*/},bind=127.0.0.1,fork,reuseaddr" "UNIX:$socket" &
done
libvirtd --listen --daemon --pid-file /run/libvirt/pid
read -r address _ < <(getent hosts "$2")
printf '%s\n' '[DEFAULT]' "my_ip = $address" "state_path = $DISK" >"$DISK/host.conf"
PATH=$DISK/bin:$PATH exec nova-compute --config-file "$FILES/common.conf" --config-file "$DISK/host.conf"
