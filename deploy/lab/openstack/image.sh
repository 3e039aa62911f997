# shellcheck shell=bash
# The Glance image "busybox": Debian's kernel, and an initrd with SSH for root and a web page on port 8080 that has the host name.
# A stock cloud image would query the link-local metadata address.
# shellcheck disable=SC2154 # cloud is set by openstack.sh

add_image() {
    local vm=$cloud/image kernel ramdisk
    mkdir "$vm"
    kernel=$(vm_kernel)
    vm_root "$kernel" rng-core virtio-rng llc stp garp mrp 8021q
    add_guest_files "$vm/root"
    add_tempest_commands "$vm/root"
    vm_initrd
    # With the signature of a boot sector, the kernel fails Nova's check of disk images.
    dd if=/dev/zero of="$vm/vmlinuz" bs=1 seek=510 count=2 conv=notrunc status=none
    truncate -s 1M "$vm/busybox"
    kernel=$(upload_image vmlinuz aki)
    ramdisk=$(upload_image initrd ari)
    upload_image busybox raw --property={kernel_id="$kernel",ramdisk_id="$ramdisk",os_command_line="$VM_KERNEL_OPTIONS"} >/dev/null
}

# upload_image FILE FORMAT [OPTION…]: prints the ID.
upload_image() {
    openstack_cli image create --public --file "$vm/$1" --disk-format "$2" --container-format "${2/raw/bare}" "${@:3}" -f value -c id "$1"
}

# copy_program PATH ROOT: with its libraries.
copy_program() {
    { echo "$1" && ldd "$1" | grep -o '/[^ ]*'; } | xargs cp -L --parents -t "$2"
}

# Tempest starts its servers in `sudo sh`, with `nc [-u] -p PORT -lk [-e COMMAND…]`.
# Debian's BusyBox lacks -u and -k, and its shell prefers its own nc to one in the PATH.
add_tempest_commands() {
    copy_program /bin/dash "$1"
    copy_program /usr/bin/socat "$1"
    install /dev/stdin "$1/bin/sudo" <<'SCRIPT'
#!/bin/sh
[ "$1" = sh ] || exec "$@"
shift
exec dash "$@"
SCRIPT
    install /dev/stdin "$1/usr/bin/nc" <<'SCRIPT'
#!/bin/sh
listen=TCP4-LISTEN reuse=,reuseaddr
while getopts up:lke option; do
    case $option in
        u) listen=UDP4-RECVFROM reuse= ;;
        p) port=$OPTARG ;;
    esac
done
shift $((OPTIND - 1))
[ $# = 0 ] && peer=STDIO || peer="SYSTEM:$*; cat >/dev/null"
exec -a nc /usr/bin/socat -t 5 "$listen:$port,fork$reuse" "$peer"
SCRIPT
}

add_guest_files() {
    mkdir -p "$1"/{etc/dropbear,root/.ssh,sbin,sys,tmp,usr/bin,var/run,www}
    copy_program /usr/sbin/dropbear "$1"
    dropbearkey -t ecdsa -f "$1/etc/dropbear/dropbear_ecdsa_host_key" &>/dev/null
    echo 'root:*:0:0::/root:/bin/sh' >"$1/etc/passwd"
    install -D /dev/stdin "$1/etc/udhcpc/default.script" <<'SCRIPT'
#!/bin/sh
[ "$1" = bound ] || [ "$1" = renew ] || exit 0
ifconfig "$interface" "$ip" netmask "$subnet" ${mtu:+mtu $mtu}
{ printf 'nameserver %s\n' $dns; echo "search $domain"; } >/etc/resolv.conf
set -- ${staticroutes:-${router:+default $router}}
while [ $# -gt 1 ]; do ip route add "$1" via "$2" dev "$interface"; shift 2; done
SCRIPT
    sed "s/METADATA_ADDRESS/$METADATA_ADDRESS/" <<'SCRIPT' | install /dev/stdin "$1/init"
#!/bin/busybox sh
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev && mkdir /dev/pts && mount -t devpts pts /dev/pts
depmod && modprobe -a virtio_pci virtio_net virtio-rng 8021q
ip link set lo up && ip link set eth0 up
udhcpc -T 1 -A 1 -O mtu -O staticroutes -p /var/run/udhcpc.eth0.pid
metadata=http://METADATA_ADDRESS/latest/meta-data
hostname "$(wget -qO - $metadata/hostname | cut -d . -f 1)"
wget -qO /root/.ssh/authorized_keys $metadata/public-keys/0/openssh-key
hostname >/www/index.html
dropbear
echo "$(hostname) login:"
httpd -f -p 8080 -h /www
SCRIPT
}
