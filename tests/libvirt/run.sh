#!/usr/bin/env bash
# Tests the libvirt hook with a real libvirtd on each of two lab hosts. Needs root and FABRIC_BIN.
set -euo pipefail
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/harness.sh"
# shellcheck source=deploy/lab/state.sh
source "$repo/deploy/lab/state.sh"
# shellcheck source=deploy/lab/net.sh
source "$repo/deploy/lab/net.sh"
# shellcheck source=deploy/lab/vm.sh
source "$repo/deploy/lab/vm.sh"
# shellcheck source=deploy/lab/libvirt.sh
source "$repo/deploy/lab/libvirt.sh"

readonly SECOND_MAC=02:00:00:00:00:11
lab_id=lab
declare -A libvirtd=()

prepare() {
    local kernel
    "$repo/deploy/setup.sh" --for libvirt
    kernel=$(vm_kernel)
    vm=$work vm_image "$kernel"
}

mount_host() {
    local disk=$1 fabric=$2 hook=$3
    isolate_libvirt "$disk"
    mount --mkdir --bind "$fabric" /run/fabric
    install -D "$hook" /etc/libvirt/hooks/qemu.d/fabric
    echo $$ >"$disk/pid"
    exec sleep infinity
}

start_libvirtd() {
    PATH=$(binaries "$1"):$PATH nsenter --target "$(<"$work/$1/pid")" --net --mount \
        libvirtd --pid-file /run/libvirt/pid >>"$work/$1/log" 2>&1 &
    libvirtd[$1]=$!
    within 120 virsh "$1" version &>/dev/null || die "libvirtd did not start on $1"
}

stop_libvirtd() {
    kill "${libvirtd[$1]}"
    wait "${libvirtd[$1]}"
}

uri() {
    echo "qemu+unix:///system?socket=$work/$1/run/libvirt-sock"
}

virsh() {
    timeout 180 virsh --quiet --connect "$(uri "$1")" "${@:2}"
}

# migrate FROM TO [OPTION…]
migrate() {
    virsh "$1" migrate --live guest "$(uri "$2")" "tcp://$(host_address "$2")" "${@:3}"
}

# create HOST [SED-SCRIPT]: starts the guest, with its XML edited by the script.
create() {
    sed "${2:-}" >"$work/guest.xml" <<XML
<domain type='qemu'>
  <name>guest</name>
  <metadata>
    <fabric:interfaces xmlns:fabric='urn:fabric:libvirt:1'>
      <fabric:interface dev='vm0' endpoint='lab-vm/guest'/>
      <fabric:interface dev='vm1' endpoint='lab-vm/second'/>
    </fabric:interfaces>
  </metadata>
  <memory unit='MiB'>128</memory>
  <os><type>hvm</type><kernel>$vm/vmlinuz</kernel><initrd>$vm/initrd</initrd><cmdline>$VM_KERNEL_OPTIONS</cmdline></os>
  <features><acpi/></features>
  <devices>
    <interface type='ethernet'><target dev='vm0'/><mac address='$VM_MAC'/><model type='virtio'/></interface>
    <interface type='ethernet'><target dev='vm1'/><mac address='$SECOND_MAC'/><model type='virtio'/></interface>
    <serial type='file'><source path='$vm/console' append='on'/></serial>
  </devices>
</domain>
XML
    virsh "$1" create "$work/guest.xml"
}

# refused TEXT COMMAND…
refused() {
    ! "${@:2}" &>"$work/output" || fail "should have failed: ${*:2}"
    printed "$1"
}

# attached HOST|null: both hosts see both endpoints there.
attached() {
    local host
    for host in fab1 fab2; do
        [[ $(vm_host "$host" guest) == "$1" && $(vm_host "$host" second) == "$1" ]] || return 1
    done
}

connected() {
    vm_expect "both endpoints are on $1" attached "$1"
    vm_expect "the download runs on $1" vm_downloads_on "$1"
}

detached() {
    vm_expect "both endpoints are detached" attached null
}

transferring() {
    [[ $(virsh "$1" domjobinfo guest) == *'Memory processed'* ]]
}

set_up() {
    local host
    mount -t tmpfs tmpfs /run
    quietly "$work/output" "$repo/deploy/lab.sh" up --hosts 3
    vm_network
    fabricctl fab1 apply --wait -f - >/dev/null \
        <<<"{ kind: Endpoint, domain: lab-vm, name: second, spec: { network: lan, mac: '$SECOND_MAC' } }"
    for host in fab1 fab2; do
        mkdir -p "$work/$host/run"
        in_workload "$host" setsid --fork unshare --mount bash -euc "$(declare -f isolate_libvirt mount_host); mount_host \"\$@\"" - \
            "$work/$host" "$(state)/$host" "$repo/deploy/libvirt/hook.sh"
        within 60 test -s "$work/$host/pid" || die "cannot set up $host"
        start_libvirtd "$host"
    done
}

invalid_guests() {
    refused "vm0 has MAC 02:00:00:00:00:99, but endpoint lab-vm/guest has $VM_MAC" create fab1 "s/$VM_MAC/02:00:00:00:00:99/"
    refused 'cannot look up endpoint lab-vm/missing' create fab1 s,/second,/missing,
    refused 'is not DOMAIN/NAME' create fab1 s,lab-vm/,,
    refused 'twice' create fab1 s,/second,/guest,
    refused 'is not an interface name' create fab1 "s/interface dev='vm1'/interface/"
    refused 'the guest has no <interface' create fab1 "s,<target dev='vm1'/>,,"
    refused 'does not start with vnet' create fab1 "s/'vm1'/'vnet1'/"
    # QEMU fails after the hook has attached the taps.
    refused 'qemu.*kernel' create fab1 s,/vmlinuz,/guest.xml,
    detached
}

without_daemon() {
    "$repo/deploy/lab.sh" stop fab1
    refused 'cannot look up endpoint' create fab1
    create fab1 /fabric:/d
    virsh fab1 destroy guest
    "$repo/deploy/lab.sh" start fab1
}

boot() {
    create fab1
    vm_serve
    vm_booted
    connected fab1
}

unedited_clone() {
    refused 'vm0.*(busy|exists)' create fab1 's,<name>guest,<name>clone,'
    connected fab1
}

aborted_migration() {
    refused 'canceled by client' migrate fab1 fab2 --bandwidth 1 &
    local migration=$!
    vm_expect "the migration is under way" transferring fab1
    connected fab1
    virsh fab1 domjobabort guest
    wait "$migration"
    connected fab1
}

live_migration() {
    migrate fab1 fab2 --bandwidth 1000
    connected fab2
}

libvirtd_restart() {
    stop_libvirtd fab2
    start_libvirtd fab2
    connected fab2
    # The guest also survives when the hook cannot reach fabric-node.
    "$repo/deploy/lab.sh" stop fab2
    stop_libvirtd fab2
    start_libvirtd fab2
    # This waits for the reconnection to finish.
    virsh fab2 dommemstat guest >/dev/null
    "$repo/deploy/lab.sh" start fab2
    connected fab2
}

# The source detaches before the destination has seen a frame.
paused_migration() {
    migrate fab2 fab1 --suspend
    virsh fab1 resume guest
    connected fab1
    vm_finish_download
}

save_and_restore() {
    virsh fab1 save guest "$work/saved"
    detached
    virsh fab2 restore "$work/saved"
    vm_serve
    connected fab2
    vm_finish_download
}

reconnect_attaches() {
    stop_libvirtd fab2
    fabricctl fab2 endpoint detach lab-vm/guest
    start_libvirtd fab2
    vm_serve
    connected fab2
    vm_finish_download
}

standby_survives_daemon_restart() {
    migrate fab2 fab1 --suspend
    "$repo/deploy/lab.sh" stop fab1
    "$repo/deploy/lab.sh" start fab1
    virsh fab1 resume guest
    vm_serve
    connected fab1
    vm_finish_download
}

guest_stop() {
    virsh fab1 destroy guest
    detached
}

isolate
vm=$work
trap '(($? == 0)) || tail -n 15 "$work"/fab?/log "$(state)"/fab?/log >&2' EXIT
for scenario in set_up invalid_guests without_daemon boot unedited_clone aborted_migration live_migration libvirtd_restart \
    paused_migration save_and_restore reconnect_attaches standby_survives_daemon_restart guest_stop; do
    say "$scenario"
    "$scenario"
done
say "all scenarios passed"
