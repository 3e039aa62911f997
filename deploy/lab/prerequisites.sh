# shellcheck shell=bash
# Finds the tools that a system other than Debian 12 lacks, for deploy/setup.sh. Each check prints a line per missing tool.

# A program of each Debian package that has none of its own name. An empty value means that there is none to look for.
declare -rA PROGRAM_OF=(
    [ansible-core]=ansible-playbook [bind9-dnsutils]=dig [bird2]=bird [busybox-static]=busybox
    [containernetworking-plugins]=portmap [dhcpcd-base]=dhcpcd [dnsmasq-base]=dnsmasq [dpkg-dev]=dpkg-shlibdeps
    [dropbear-bin]=dropbear [e2fsprogs]=mke2fs [etcd-client]=etcdctl [etcd-server]=etcd [fonts-liberation]=''
    [frr]=vtysh [frr-pythontools]=frr-reload.py [gcc-aarch64-linux-gnu]=aarch64-linux-gnu-gcc [iproute2]=ip
    [iputils-ping]=ping [isc-dhcp-client]=dhclient [libvirt-clients]=virsh [libvirt-daemon]=libvirtd
    [libxml2-utils]=xmllint [linux-perf]=perf [mariadb-client-core]=mariadb [mariadb-server-core]=mariadbd [netbase]=''
    [nftables]=nft [nginx-light]=nginx [openssh-client]=ssh [openvswitch-common]=ovsdb-tool
    [openvswitch-switch]=ovs-vswitchd [procps]=ps [prometheus]=promtool
    [qemu-system-arm]=qemu-system-aarch64 [qemu-system-x86]=qemu-system-x86_64 [qemu-user]=qemu-aarch64
    [qemu-utils]=qemu-img [rpm]=rpmbuild [uwsgi-core]=uwsgi [uwsgi-plugin-python3]='' [wireguard-tools]=wg [xz-utils]=xz
)

# check_packages DEBIAN-PACKAGE…: libraries are not checked.
check_packages() {
    local package program PATH=$PATH:/usr/sbin:/sbin:/usr/lib/frr:/usr/libexec/frr:/usr/lib/cni:/usr/libexec/cni
    for package; do
        program=${PROGRAM_OF[$package]-$package}
        case $program in
            '' | lib*[0-9] | lib*-cross | libfaketime) ;;
            python3-*) /usr/bin/python3 -c "import ${program#*-}" 2>/dev/null || echo "the Python module ${program#*-} (Debian: $package)" ;;
            *) command -v "$program" >/dev/null || echo "$program (Debian: $package)" ;;
        esac
    done
}

# check_compilers REPOSITORY
check_compilers() {
    is_recent "$RUST_FLOOR" rustc && command -v cargo >/dev/null || echo "Rust $RUST_FLOOR or later, with cargo: rustup update stable && rustup default stable"
    command -v cc >/dev/null || check_packages gcc
    [[ -e $1/.cargo/etcd.binpb ]] || protoc -o /dev/null google/protobuf/descriptor.proto &>/dev/null ||
        echo "protoc with its standard imports (Debian: protobuf-compiler libprotobuf-dev)"
    ! env -C "$1/datapath" sha256sum --check prebuilt/SHA256SUMS &>/dev/null || return 0
    check_packages clang
    check_bpf_linker
}

check_bpf_linker() {
    local llvm linker libraries
    llvm=$(ebpf_rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p') ||
        echo "rust-src: rustup component add rust-src${FABRIC_EBPF_TOOLCHAIN:+ --toolchain $FABRIC_EBPF_TOOLCHAIN}"
    if linker=$(command -v bpf-linker); then
        libraries=$(ldd "$linker" 2>/dev/null | grep -o 'libLLVM[^ ]*') || true
        # A static linker does not show its LLVM.
        [[ -n $libraries && $libraries != *"$llvm"* ]] || return 0
    fi
    echo "bpf-linker, built with the development files of LLVM ${llvm:-N (see rustc -vV)}:" \
        "cargo install bpf-linker --version $BPF_LINKER --locked --force --no-default-features --features llvm-${llvm:-N}"
}

# Runs the compiler that datapath/build.rs chooses.
ebpf_rustc() {
    local name rustc sysroot
    for name in ${FABRIC_EBPF_TOOLCHAIN:-debian-rustc current $(rustup toolchain list 2>/dev/null | cut -d ' ' -f 1)}; do
        rustc=(rustup run "$name" rustc)
        [[ $name != current ]] || rustc=(rustc)
        if sysroot=$("${rustc[@]}" --print sysroot 2>/dev/null) && [[ -d $sysroot/lib/rustlib/src/rust/library/core ]]; then
            "${rustc[@]}" "$@"
            return
        fi
    done
    return 1
}

check_arm64_std() {
    [[ -d $(rustc --print target-libdir --target aarch64-unknown-linux-gnu 2>/dev/null) ]] ||
        echo "Rust's standard library for arm64: rustup target add aarch64-unknown-linux-gnu"
}
