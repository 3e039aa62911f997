# deploy/package.sh defines fabric_version, fabric_release and tree, the staged contents of /usr.

# The programs keep their symbols, so that backtraces name functions.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1
%global _buildhost localhost

Name: fabric-node
Version: %{fabric_version}
Release: %{fabric_release}
Summary: Virtual networks for containers and virtual machines
License: Apache-2.0 AND (MIT OR GPL-2.0-only) AND MIT AND BSD-3-Clause
Requires: /usr/bin/nsenter
Requires(post): coreutils grep systemd
Requires(preun): systemd
Suggests: libxml2 nftables

%description
Fabric connects containers and virtual machines across Linux hosts. This
package contains the daemon fabric-node, the client fabricctl, plugins for CNI
and netavark, a libvirt hook, and fabric-kube for Kubernetes.

%install
mkdir -p %{buildroot}/etc/libvirt/hooks/qemu.d
cp -a %{tree} %{buildroot}/usr
cd %{buildroot}
mv usr/lib/fabric/libvirt-hook etc/libvirt/hooks/qemu.d/fabric
# Documentation may be excluded from an installation.
cp usr/share/doc/fabric-node/examples/fabric-node.toml usr/share/fabric

%post
# The package does not own this file: rpm would rename it on removal, and a reinstalled node would start with the defaults.
[ -e /etc/fabric/fabric-node.toml ] || install -D -m 644 -t /etc/fabric /usr/share/fabric/fabric-node.toml
[ "$1" -gt 1 ] || systemctl enable fabric-node || :
# Not in a chroot, whose kernel belongs to another system.
if [ -d /run/systemd/system ] && [ / -ef /proc/1/root ]; then
    /usr/lib/fabric/raise-limits || echo "fabric-node: the neighbour tables keep their size until the next reboot" >&2
    systemctl daemon-reload
    if systemctl is-enabled fabric-node >/dev/null; then
        systemctl restart fabric-node || :
    else
        systemctl try-restart fabric-node || :
    fi
fi

%preun
# An upgrade runs this too, with one version left.
[ "$1" -eq 0 ] || exit 0
systemctl disable fabric-node || :
[ ! -d /run/systemd/system ] || systemctl stop fabric-node || :
# The eBPF programs and the encrypted tunnels outlive the daemon, and nothing can remove them once fabric-node is deleted.
if [ -e /var/lib/fabric/node.json ]; then
    fabric-node purge || echo "fabric-node: the eBPF programs and tunnel devices remain until the next reboot" >&2
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

%files
%config(noreplace) /etc/libvirt/hooks/qemu.d/fabric
/usr/bin/*
/usr/lib/cni/*
/usr/lib/fabric
/usr/lib/sysctl.d/*
/usr/lib/systemd/system/*
/usr/libexec/netavark/*
/usr/share/bash-completion/completions/*
/usr/share/doc/fabric-node
/usr/share/fabric
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man*/*
/usr/share/zsh/site-functions/*
