# shellcheck shell=bash
# A small QEMU guest that downloads from a server while it migrates. tests/libvirt uses the same guest and server.
# $vm is the directory of their files.
# shellcheck disable=SC2154 # repo is set by lab.sh

readonly VM_MAC=02:00:00:00:00:10
readonly VM_KERNEL_OPTIONS='console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests'
readonly -a VM_MODULES=(virtio virtio_ring virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci failover net_failover virtio_net)

lab_vm() {
    no_more "vm takes no argument" "$@"
    local kernel
    "$repo/deploy/setup.sh" --for vm
    kernel=$(vm_kernel)
    vm=$(state)/vm temporary_lab=
    if [[ ! -e $(state) ]]; then
        make_lab 2 ipv4 ''
        temporary_lab=yes
    fi
    { answers fab1 && answers fab2; } || die "vm needs the daemons of fab1 and fab2; start them with: $(script) start HOST"
    mkdir "$vm" 2>/dev/null || die "lab '$lab_id' already has a guest; wait for it, or run: $(script) down"
    trap after_vm EXIT
    vm_image "$kernel"
    vm_network
    vm_demo
}

vm_demo() {
    local address
    address=$(host_address fab2)
    [[ $address != *:* ]] || address=[$address]
    say "booting a guest on fab1"
    vm_attach fab1
    vm_qemu fab1
    vm_serve
    vm_booted

    say "migrating it to fab2"
    vm_attach fab2 --standby
    vm_qemu fab2 -incoming "tcp:$address:4444"
    within 30 vm_listens fab2 4444 || vm_fail "QEMU did not start on fab2"
    vm_expect "the download runs on fab1" vm_downloads_on fab1
    echo "migrate tcp:$address:4444" 1<>"$vm/fab1.in"
    vm_expect "the download continues on fab2" vm_downloads_on fab2
    echo quit 1<>"$vm/fab1.in"
    fabricctl fab1 endpoint detach lab-vm/guest --interface vm0 >/dev/null
    vm_finish_download
    vm_expect "the policy still blocks pings to the guest" silent vm-server "$(vm_address)"
}

after_vm() {
    local status=$? host
    undisturbed
    set +e
    jobs -p | xargs -r kill 2>/dev/null
    wait
    ((status == 0)) || show_logs
    if ((status != 0)) && [[ -n ${FABRIC_KEEP:-} ]]; then
        say "vm failed; FABRIC_KEEP is set: look at $vm, then run: $(script) down"
    elif [[ -n $temporary_lab ]]; then
        lab_down
    else
        for host in fab1 fab2; do
            fabricctl "$host" endpoint detach lab-vm/guest --local >/dev/null
            ip -n "$(namespace "$host")" link delete vm0 2>/dev/null
        done
        fabricctl fab1 delete domain lab-vm --cascade &>"$vm/log" || { cat "$vm/log" >&2 && status=1; }
        remove_namespace "$(namespace vm-server)"
        rm -rf "$vm"
    fi
    exit "$status"
}

# vm_kernel [METAPACKAGE]: prints the directory of a Debian kernel, unpacked in the cache that tests/kernels uses too.
# shellcheck disable=SC2120 # tests/nics passes the argument
vm_kernel() {
    local meta=${1:-linux-image-cloud-amd64} name dir
    name=$(apt-cache depends "$meta" | awk '$1 == "Depends:" && $2 ~ /^linux-image-/ { print $2 }')
    [[ -n $name ]] || die "apt does not know $meta; run apt-get update"
    dir=$(realpath -m "${FABRIC_KERNELS:-${CARGO_TARGET_DIR:-$repo/target}/kernels}/$name")
    unpack_packages "$dir" "$name"
}

# unpack_packages CACHE PACKAGE…: downloads and unpacks Debian packages once, and prints the root of their files.
unpack_packages() (
    mkdir -p "$1"
    # Another lab may be filling the same cache.
    exec {lock}<"$1" && flock "$lock"
    if [[ ! -e $1/complete ]]; then
        say "downloading ${*:2}"
        (cd "$1" && retry 3 apt-get -qq -o APT::Sandbox::User=root download "${@:2}" &&
            printf '%s\n' ./*.deb | xargs -I {} dpkg-deb -x {} root && rm ./*.deb && touch complete) >&2 ||
            die "cannot download ${*:2}; try apt-get update"
    fi
    echo "$1/root"
)

# vm_root KERNEL-DIRECTORY [MODULE…]: writes $vm/vmlinuz, and BusyBox and the kernel modules to $vm/root.
vm_root() {
    local modules module
    modules=$vm/root/lib/modules/$(ls "$1/lib/modules")
    cp "$1"/boot/vmlinuz-* "$vm/vmlinuz"
    mkdir -p "$vm"/root/{bin,dev,etc,proc} "$modules"
    cp /bin/busybox "$vm/root/bin"
    for module in "${VM_MODULES[@]}" "${@:2}"; do
        find "$1" -name "$module.ko" -exec cp -t "$modules" {} +
    done
}

vm_initrd() {
    (cd "$vm/root" && find . | cpio --quiet -o -H newc) >"$vm/initrd"
}

# vm_image KERNEL-DIRECTORY: writes $vm/vmlinuz and $vm/initrd.
vm_image() {
    local root=$vm/root
    vm_root "$1"
    install /dev/stdin "$root/lease" <<'SCRIPT'
#!/bin/busybox sh
[ "$1" = bound ] || exit 0
ifconfig eth0 "$ip" netmask "$subnet" mtu "$mtu"
[ -z "$router" ] || route add default gw "$router"
printf 'nameserver %s\nsearch %s\n' "$dns" "$domain" >/etc/resolv.conf
echo "lease: $ip/$mask, MTU $mtu, resolver $dns, name $hostname.$domain"
SCRIPT
    install /dev/stdin "$root/init" <<'SCRIPT'
#!/bin/busybox sh
/bin/busybox mount -t proc proc /proc
mount -t devtmpfs dev /dev
depmod && modprobe -a virtio_pci virtio_net
ip link set eth0 up
udhcpc -f -q -T 1 -A 1 -O mtu -s /lease
SCRIPT
    download_guest_program >>"$root/init"
    vm_initrd
}

download_guest_program() {
    cat <<'SCRIPT'
set -o pipefail
while :; do
    sum=$(wget -O - http://server/ 2>/wget.log | sha256sum) && echo "sha256: $sum" || cat /wget.log
    sleep 1
done
SCRIPT
}

vm_network() {
    fabricctl fab1 apply --wait -f - >/dev/null <<YAML
{ kind: Domain, name: lab-vm, spec: { defaultPolicy: deny } }
---
kind: Network
domain: lab-vm
name: lan
spec: { subnets: [10.0.0.0/24], dhcp: { enabled: true }, dns: { enabled: true } }
---
kind: SecurityPolicy
domain: lab-vm
name: http
spec:
  appliesTo: {}
  egress: [{ action: allow }]
  ingress: [{ action: allow, protocol: tcp, ports: [80] }]
---
{ kind: Endpoint, domain: lab-vm, name: server, spec: { network: lan } }
---
{ kind: Endpoint, domain: lab-vm, name: guest, spec: { network: lan, mac: "$VM_MAC" } }
YAML
    make_namespace vm-server
    fabricctl "$(running_hosts | tail -n 1)" endpoint attach lab-vm/server --netns "$(namespace vm-server)" >/dev/null
}

# vm_attach HOST [--standby]
vm_attach() {
    ip -n "$(namespace "$1")" tuntap add vm0 mode tap
    ip -n "$(namespace "$1")" link set vm0 up
    fabricctl "$1" endpoint attach lab-vm/guest --interface vm0 "${@:2}" >/dev/null
}

# vm_qemu HOST [OPTION…]: its monitor reads $vm/HOST.in.
vm_qemu() {
    mkfifo "$vm/$1.in"
    touch "$vm/$1.out"
    setpriv --pdeathsig KILL nsenter --net="/run/netns/$(namespace "$1")" \
        qemu-system-x86_64 -accel tcg -cpu qemu64,+rdrand -m 128 -nodefaults -display none -no-reboot -monitor "pipe:$vm/$1" \
        -kernel "$vm/vmlinuz" -initrd "$vm/initrd" -append "$VM_KERNEL_OPTIONS" \
        -chardev "file,id=console,path=$vm/console,append=on" -serial chardev:console \
        -netdev tap,id=net,ifname=vm0,script=no,downscript=no \
        -device "virtio-net-pci,netdev=net,mac=$VM_MAC,romfile=" \
        "${@:2}" 2>>"$vm/console" &
}

# Serves one download of random data. It lasts until vm_finish_download, so it spans a migration on a machine of any speed.
vm_serve() {
    touch "$vm/serving"
    setpriv --pdeathsig KILL nsenter --net="/run/netns/$(namespace vm-server)" busybox nc -l -p 80 >/dev/null < <(
        printf 'HTTP/1.0 200 OK\r\n\r\n'
        while [[ -e $vm/serving ]] && head -c 128K /dev/urandom; do sleep 0.1; done | tee "$vm/sent"
    ) &
}

vm_booted() {
    vm_expect "the guest got a DHCP lease under default deny" grep -qs '^lease: .* name guest.lab-vm.internal' "$vm/console"
    sed -n 's/\r//; s/^lease:/         /p' "$vm/console"
    vm_expect "it resolved the name 'server' and connected" vm_received 1
}

vm_finish_download() {
    rm "$vm/serving"
    vm_expect "the download completed with the right SHA-256 checksum" vm_checksum_matches
}

vm_checksum_matches() {
    [[ -s $vm/sent ]] && grep -q "^sha256: $(sha256sum <"$vm/sent")" "$vm/console"
}

# vm_downloads_on HOST: the endpoint is attached there, and data arrives.
vm_downloads_on() {
    [[ $(vm_host "$1") == "$1" ]] && within 5 vm_received $(($(vm_acknowledged) + 500000))
}

# vm_received BYTES
vm_received() {
    (($(vm_acknowledged) >= $1))
}

vm_acknowledged() {
    in_workload vm-server ss -Hnti state established | grep -m 1 -oP 'bytes_acked:\K\d+' || echo 0
}

# vm_host HOST [ENDPOINT]: where HOST sees the endpoint attached, or "null".
vm_host() {
    fabricctl "$1" get endpoint "${2:-guest}" -d lab-vm -o json | jq -r .status.attachment.name
}

vm_address() {
    grep -m 1 -oP '^lease: \K[\d.]+' "$vm/console"
}

# vm_listens HOST PORT
vm_listens() {
    [[ -n $(in_workload "$1" ss -Hnlt "sport = $2") ]]
}

# vm_expect DESCRIPTION COMMAND…: waits for the command to succeed.
vm_expect() {
    within 120 "${@:2}" >/dev/null || vm_fail "timed out waiting until $1"
    printf '  ok      %s\n' "$1"
}

vm_fail() {
    tail -v -n 20 "$vm/console" >&2 || true
    die "$1"
}
