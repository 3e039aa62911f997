# shellcheck shell=bash
# Lets several libvirt daemons run on one machine.

# isolate_libvirt DIRECTORY: call it in a new mount namespace. It gives libvirtd its own files, and hides the machine's cgroups and KVM.
isolate_libvirt() {
    local disk=$1 directory
    for directory in etc var; do
        mkdir -p "$disk/run" "$disk/$directory" "$disk/$directory.work"
        mount -t overlay overlay -o "lowerdir=/$directory,upperdir=$disk/$directory,workdir=$disk/$directory.work" "/$directory"
    done
    for directory in /etc/libvirt /var/{lib,cache,log}/libvirt; do mount --mkdir -t tmpfs tmpfs "$directory"; done
    mount --mkdir --bind "$disk/run" /run/libvirt
    umount --lazy /sys
    mount -t sysfs sysfs /sys
    mount --mkdir -t tmpfs -o mode=755 tmpfs "$disk/dev"
    cp -a /dev/{null,zero,random,urandom,net,fd,stdin} "$disk/dev"
    mount --bind "$disk/dev" /dev
    mount --mkdir -t devpts -o ptmxmode=666 devpts /dev/pts
    mkdir /dev/shm
    ln -s pts/ptmx /dev/ptmx
    getent passwd libvirt-qemu >/dev/null || useradd --system --user-group libvirt-qemu
    printf '%s\n' "host_uuid = \"$(</proc/sys/kernel/random/uuid)\"" 'auth_unix_rw = "none"' 'auth_unix_ro = "none"' \
        >/etc/libvirt/libvirtd.conf
    printf '%s\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'dynamic_ownership = 0' 'stdio_handler = "file"' \
        'cgroup_controllers = []' 'namespaces = []' >/etc/libvirt/qemu.conf
}
