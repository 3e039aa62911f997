#!/usr/bin/env bash
# Boots the kernels of Debian 12 in qemu (without KVM) and runs the packet and namespace tests of `datapath` in them.
#
#   tests/kernels/run.sh [--all] [6.1] [6.12]
#   tests/kernels/run.sh --arm64 [--package DEB] [6.1] [6.12] [16k]
#   tests/kernels/run.sh --rustup [6.1] [6.12]
#
# By default one test runs on 6.1. With --all, many more run on both kernels.
# --arm64 cross-builds, and runs that test and the packet tests: by default on 6.1, and on 6.12 with 16 KiB pages.
# --rustup builds the eBPF programs with rustup's Rust instead of Debian's, and runs that test and the packet tests on 6.1.
# --package runs daemons.sh with the programs of a Debian package instead.
#
# On each kernel: every program loads, within the verifier's limits with room to spare (`fabric-verify`); it does what packet
# tables say; it attaches (clsact on 6.1, tcx on 6.12) and carries UDP and TCP between namespaces on two hosts;
# and kills, purges and interference end as they should.
# Exits 0 only if all of that held. Kernels are downloaded by apt into a cache: $FABRIC_KERNELS, default target/kernels.
# Needs: qemu-system-x86, busybox-static, cpio, iproute2, ethtool, iputils-ping, util-linux, and cargo; not root.
set -euo pipefail

readonly LIMIT_SECONDS=${FABRIC_KERNEL_SECONDS:-7200}
# In this order: none may need one that follows.
readonly MODULES=(llc stp bridge veth sch_ingress cls_bpf tun udp_tunnel ip6_udp_tunnel vxlan geneve
    libcrc32c sctp garp mrp 8021q libchacha chacha-{x86_64,neon} poly1305-{x86_64,neon} libchacha20poly1305
    libcurve25519-generic curve25519-x86_64 wireguard)
# The default test, by part of its name: real traffic in clear and through the WireGuard module. Loading the programs under
# emulation takes most of each test's time.
readonly NAMESPACES=(rotate_over_ipv4)
# With --all, these too, and all of `packets`. All of the others would take too long.
readonly WIRE=(geneve_device unresolved_next_hop filters_sctp tagged_frames on_one_host non_linear_tap_frames_are_forwarded
    without_underlay_program third_party_programs)
readonly MORE_NAMESPACES=(each_other_over_ipv4 rotate_over_ipv6 kill_and_restart functions_do_not purge_removes wrong_layout stubs_ two_nodes host_side
    vm_on_tap functions_are_swapped invalid_functions covers_geneve_device)
readonly SUCCESS=FABRIC-KERNEL-OK

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cache=${FABRIC_KERNELS:-${CARGO_TARGET_DIR:-$root/target}/kernels}
# shellcheck source=deploy/lab/toolchain.sh
source "$root/deploy/lab/toolchain.sh"

say() { printf '\n== %s\n' "$*" >&2; }
fail() { printf 'tests/kernels: %s\n' "$*" >&2; exit 1; }

need() {
    local tool
    for tool in qemu-system-x86_64 busybox cpio ip tc bridge ethtool ping nsenter ldd cargo apt-get dpkg-deb xz; do
        command -v "$tool" >/dev/null || fail "$tool is missing: run deploy/setup.sh"
    done
    if ldd "$(command -v busybox)" >/dev/null 2>&1; then fail "busybox is not static: install busybox-static"; fi
}

# guest_apt get|cache ARGUMENT…
guest_apt() { if [[ $arch == arm64 ]]; then arm64_apt "$@"; else "apt-$1" "${@:2}"; fi; }

# The package of a series' newest kernel for virtual machines.
package() {
    local meta name
    case $1 in
        6.1) meta=linux-image-cloud-$arch ;;
        16k) meta=linux-image-6.12-$arch-16k ;;
        *) meta=linux-image-$1-cloud-$arch ;;
    esac
    name=$(guest_apt cache depends "$meta" 2>/dev/null | awk '$1 == "Depends:" && $2 ~ /^linux-image-/ { print $2; exit }')
    [[ -n $name ]] || fail "apt knows no $meta: run apt-get update"
    echo "$name"
}

# Unpacks a series' kernel into the cache; its folder.
kernel() {
    local name folder
    name=$(package "$1")
    folder=$cache/$name
    if [[ ! -e $folder/complete ]]; then
        rm -rf "$folder"
        mkdir -p "$folder"
        (cd "$folder" && guest_apt get -qq -o APT::Sandbox::User=root download "$name" >&2) || fail "cannot download $name"
        dpkg-deb -x "$folder"/*.deb "$folder/root"
        rm "$folder"/*.deb
        touch "$folder/complete"
    fi
    echo "$folder/root"
}

# Builds what runs inside; name and path of each executable, a line each.
executables() {
    cargo build --manifest-path "$root/Cargo.toml" "${selection[@]}" --locked --message-format json-render-diagnostics \
        --example fabric-verify --test packets --test wire --test namespaces |
        sed -n 's/.*"target":{[^}]*"name":"\(packets\|wire\|namespaces\|fabric-verify\)".*"executable":"\([^"]*\)".*/\1 \2/p'
}

# every_part_names_a_test PROGRAM PART…: a part that no test's name has would be left out in silence.
every_part_names_a_test() {
    local program=$1 path tests part
    shift
    path=$(sed -n "s/^$program //p" <<<"$programs")
    tests=$("${runner[@]}" "$path" --list | sed -n 's/: test$//p') || fail "$program does not list its tests"
    for part in "$@"; do
        [[ $tests == *"$part"* ]] || fail "$program has no test whose name has $part: see the lists at the top of this file"
    done
}

# Copies a program and the libraries that it needs.
install_with_libraries() {
    local program=$1 target=$2 tree=$3 library
    install -D "$program" "$tree/$target"
    ldd "$program" | grep -o '/[^ ]*' | while read -r library; do
        [[ -e $tree$library ]] || install -D "$library" "$tree$library"
    done
}

# install_programs TREE
install_programs() {
    local name path
    if [[ $arch == arm64 ]]; then
        tar -c -C "$ARM64_CACHE/guest" --exclude usr/share . | tar -x -C "$1"
        if [[ -n $deb ]]; then
            dpkg-deb -x "$deb" "$1"
            install "$root/tests/kernels/daemons.sh" "$1/bin"
        else
            while read -r name path; do install "$path" "$1/bin/$name"; done <<<"$programs"
        fi
        return
    fi
    install -D "$(command -v busybox)" "$1/bin/busybox"
    for name in ip tc bridge ethtool ping nsenter; do install_with_libraries "$(command -v "$name")" "sbin/$name" "$1"; done
    while read -r name path; do install_with_libraries "$path" "bin/$name" "$1"; done <<<"$programs"
}

# Packs the initramfs.
initramfs() {
    local kernel=$1 output=$2 tree module file
    tree=$(mktemp -d)
    mkdir -p "$tree"/{proc,sys,dev,run,tmp,etc,bin,sbin,modules}
    install_programs "$tree"
    for module in "${MODULES[@]}"; do
        file=$(find "$kernel" -name "$module.ko*" -print -quit)
        case $file in
            '') ;; # built in, or the test that needs it says so
            *.xz) xz -dc "$file" >"$tree/modules/$module.ko" ;;
            *) cp "$file" "$tree/modules/$module.ko" ;;
        esac
    done
    cat >"$tree/init" <<INIT
#!/bin/busybox sh
# Emulated, a packet takes as long as twenty.
export PATH=/sbin:/usr/sbin:/usr/bin:/bin FABRIC_DIFFERENTIAL_PACKETS=5000 FABRIC_NO_DEVICES=1
/bin/busybox mount -t proc proc /proc
/bin/busybox mount -t sysfs sysfs /sys
/bin/busybox mount -t devtmpfs dev /dev
/bin/busybox mount -t bpf bpf /sys/fs/bpf
/bin/busybox mount -t tmpfs tmpfs /run
/bin/busybox --install -s /bin
echo fabric >/etc/hostname
# As in the systemd unit. A test holds several datapaths in one process.
ulimit -n 65536
for module in ${MODULES[*]}; do
    [ ! -e /modules/\$module.ko ] || insmod /modules/\$module.ko
done
ip link set lo up
echo "kernel \$(uname -r)"
$tests && echo $SUCCESS
poweroff -f
INIT
    chmod +x "$tree/init"
    (cd "$tree" && find . -print0 | cpio --null --quiet -o -H newc) >"$output"
    rm -rf "$tree"
}

prepare() {
    initramfs "$(kernel "$1")" "$cache/initramfs-$arch-$1.cpio"
}

# Boots a series that was prepared; each line of its console says whose it is. On a busy machine an emulated timer is late,
# which the kernel would take for a broken one.
boot() {
    local series=$1 image log=$cache/console-$arch-$1.log
    image=$(find "$(kernel "$series")/boot" -name 'vmlinuz-*' -print -quit)
    [[ -n $image ]] || fail "no kernel $series"
    say "Linux $series ($(basename "$image")), at most $LIMIT_SECONDS s"
    # One thread for both processors: with two, one may run into what the other is patching into the kernel ("Oops: int3").
    # String instructions, retpolines and zeroing each allocation are slow under emulation.
    timeout "$LIMIT_SECONDS" "${qemu[@]}" -accel tcg,thread=single -smp 2 -m 3072 \
        -nographic -no-reboot -nic none -kernel "$image" -initrd "$cache/initramfs-$arch-$series.cpio" \
        -append "console=$console quiet panic=-1 net.ifnames=0 no_timer_check mitigations=off init_on_alloc=0" </dev/null |
        tee "$log" | sed -u "s/^/$series: /" || true
    grep -q "^$SUCCESS" "$log" || fail "Linux $series: not all held; the console is in $log"
}

# All at once: each is slow and for the most part one thread.
boot_all() {
    local one failed=0
    local -a pids=()
    for one in "$@"; do prepare "$one"; done
    for one in "$@"; do
        boot "$one" &
        pids+=("$!")
    done
    for one in "${pids[@]}"; do wait "$one" || failed=1; done
    return "$failed"
}

arch=amd64 qemu=(qemu-system-x86_64 -machine q35 -cpu 'qemu64,+rdrand') console=ttyS0 runner=()
# The same selection as in tests/run.sh, so that nothing is compiled twice.
selection=(--workspace)
all='' packets='' deb='' namespaces=("${NAMESPACES[@]}") default_series=(6.1)
if [[ ${1:-} == --all ]]; then
    all=yes packets=yes namespaces+=("${MORE_NAMESPACES[@]}") default_series+=(6.12)
    shift
elif [[ ${1:-} == --rustup ]]; then
    export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}/rustup
    use_rustup_for_ebpf "$CARGO_TARGET_DIR" || fail "rustup's Rust cannot be set up for eBPF"
    selection=(-p datapath) packets=yes
    shift
elif [[ ${1:-} == --arm64 ]]; then
    "$root/deploy/setup.sh" --for arm64
    use_arm64_toolchain
    unpack_arm64 guest busybox-static iproute2 ethtool iputils-ping util-linux
    arch=arm64 qemu=(qemu-system-aarch64 -machine virt -cpu neoverse-n1) console=ttyAMA0 runner=(qemu-aarch64 -L "$ARM64_CACHE/guest")
    selection=(-p datapath --target aarch64-unknown-linux-gnu) packets=yes default_series+=(16k)
    shift
    [[ ${1:-} != --package ]] || { deb=${2:?--package needs a file} && shift 2; }
fi
need
mkdir -p "$cache"
series=("$@")
[[ ${#series[@]} -gt 0 ]] || series=("${default_series[@]}")
if [[ -n $deb ]]; then
    tests=daemons.sh
else
    say "building"
    programs=$(executables)
    [[ $(wc -l <<<"$programs") -eq 4 ]] || fail "cargo built something else than expected: $programs"
    every_part_names_a_test namespaces "${NAMESPACES[@]}" "${MORE_NAMESPACES[@]}"
    every_part_names_a_test wire "${WIRE[@]}"
    every_part_names_a_test packets an_hour
    tests="fabric-verify && ${packets:+packets --test-threads 1 --skip an_hour &&}
        ${all:+wire --test-threads 2 --include-ignored ${WIRE[*]} &&}
        namespaces --test-threads 2 --include-ignored ${namespaces[*]}"
fi
boot_all "${series[@]}"
say "all kernels hold: ${series[*]}"
