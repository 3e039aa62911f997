#!/usr/bin/env bash
# Installs what building, the lab, the tests and the benchmark need on Debian 12. Safe to run again: what is there is
# left alone, and when all is there it ends at once. On other systems it installs no system package, and lists the missing tools.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=deploy/lab/say.sh
source "$here/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$here/lab/toolchain.sh"
# shellcheck source=deploy/lab/prerequisites.sh
source "$here/lab/prerequisites.sh"

readonly CARGO_DENY=0.22.3
readonly NODE=26.15.1
readonly CARGO_DEB=3.8.0
readonly ACTIONLINT=1.7.12
readonly NETAVARK=1.17.2
readonly PODMAN=5.8.2
readonly KUBERNETES=1.34.3
readonly CNI_PLUGINS=1.3.0
readonly HELM=4.2.0
readonly COREDNS=1.8.4

usage() {
    cat <<'USAGE'
usage: setup.sh [--for GROUP]…
  lab      always installed: the compilers (Rust through rustup, unless it is recent enough), and the tools of deploy/lab.sh
  vm       for deploy/lab.sh vm: QEMU, BusyBox
  bgp      for deploy/lab.sh bgp and tests/bgp: FRR and BIRD without their system services
  segment  for deploy/lab.sh segment: dnsmasq, dig, socat, Redis without its system service
  libvirt  for tests/libvirt: the group vm, libvirtd without its system service
  incus    for tests/incus: the group vm, mmdebstrap, ssh
  nics     for tests/nics: the group vm, Wireshark, ethtool
  runtimes for tests/runtimes: containerd; in ~/.cache/fabric/runtimes, netavark and, if micromamba is on the path, Podman 5
  openstack for deploy/lab.sh openstack: the group vm, MariaDB, uWSGI; in ~/.cache/fabric/openstack, Neutron, Octavia, Keystone, Tempest
  nova     for deploy/lab.sh openstack nova: the groups openstack and libvirt, RabbitMQ without its system service;
           in ~/.cache/fabric/compute, Nova, Glance and Placement
  kubernetes for deploy/lab.sh kubernetes: containerd and etcd without their system services; in ~/.cache/fabric/kubernetes,
           Kubernetes, Helm, CoreDNS and the CNI plugins from conda-forge. Needs micromamba on the path
  package  for deploy/package.sh: cargo-deb, rpm
  arm64    for deploy/package.sh --arch arm64: the cross compiler, QEMU, Rust's standard library for arm64
  image    for deploy/package.sh --image: the programs that the image contains
  ansible  for tests/ansible: ansible-core and linters from PyPI, in ~/.cache/fabric/python
  tests    for tests/run.sh: the groups ansible, bgp, image and vm, Wireshark, Open vSwitch, etcd, DHCP and DNS tools, keepalived,
           Podman, Chromium, promtool, linters, cargo-deny; in ~/.cache/fabric, cloud-init, Node.js unless it is recent
           enough and, if micromamba is on the path, actionlint
  long     for the long tests of tests/ansible: the groups package and ansible, Debian's ansible-core, lintian, QEMU, mmdebstrap
  bench    for tests/bench.sh: iperf3, sockperf, wrk, bpftool, dnsperf, dnsmasq, perf, the libraries that OVN needs
On a system other than Debian 12, it lists the missing system packages instead of installing them; with FABRIC_BIN set,
it asks for no compiler there.
USAGE
}

# Compilers, the eBPF side's standard library, what the linkers link, what etcd's messages are generated with, what builds a wheel.
readonly -a BUILD=(ca-certificates git gcc g++ libc6-dev make clang
    rustc-web cargo-web rust-web-src libstd-rust-web-dev zlib1g-dev libzstd-dev protobuf-compiler libprotobuf-dev
    python3-setuptools python3-wheel)
readonly -a LAB=(iproute2 nftables iputils-ping jq procps curl openssl nginx-light tcpdump wireguard-go)
readonly -a TESTS=(tshark ethtool openvswitch-switch etcd-server etcd-client bpftool xz-utils libatomic1
    shellcheck python3 isc-dhcp-client dhcpcd-base bind9-dnsutils dnsmasq-base dnsperf keepalived podman runc socat
    chromium fonts-liberation libfaketime prometheus wireguard-tools iptables
    python3-{configobj,jinja2,jsonpatch,jsonschema,netifaces,oauthlib,requests,serial,yaml})
readonly -a BENCH=(wireguard-tools faketime iperf3 sockperf wrk ethtool bpftool dnsperf dnsmasq-base linux-perf kmod xz-utils
    libbpf1 libcap-ng0 libnuma1 libunbound8 libxdp1)
readonly -a VM=(qemu-system-x86 busybox-static cpio)
readonly -a BGP=(frr frr-pythontools bird2 python3)
readonly -a SEGMENT=(redis-server dnsmasq-base bind9-dnsutils socat)
readonly -a LIBVIRT=(libvirt-daemon libvirt-clients libxml2-utils)
readonly -a NICS=(tshark ethtool)
readonly -a RUNTIMES=(containerd runc busybox-static bind9-dnsutils)
readonly -a OPENSTACK=(python3-venv mariadb-server-core mariadb-client-core bind9-dnsutils openvswitch-common uwsgi-core uwsgi-plugin-python3)
readonly -a NOVA=(python3-libvirt qemu-utils rabbitmq-server socat dropbear-bin)
readonly -a KUBE=(containerd runc etcd-server busybox-static iptables python3)
readonly -a IMAGE=(busybox-static iptables containernetworking-plugins netbase)
readonly -a PACKAGE=(dpkg-dev rpm python3-setuptools python3-wheel)
readonly -a ARM64=(gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-system-arm qemu-user)
readonly -a ANSIBLE=(python3-venv shellcheck)
readonly -a DEBIAN_GUESTS=(qemu-system-x86 mmdebstrap e2fsprogs openssh-client)
readonly -a LONG=(ansible-core lintian "${DEBIAN_GUESTS[@]}")

is_debian_12() {
    grep -qs '^12\.' /etc/debian_version
}

# mask_units PACKAGE UNIT…: tests start their own daemons, so a package installed for them must not start any on the host.
mask_units() {
    if is_debian_12 && ((EUID == 0)) && [[ -n $(missing_packages "$1") ]] && command -v systemctl >/dev/null; then
        systemctl -q mask "${@:2}"
    fi
}

missing_packages() {
    local installed
    installed=$(dpkg-query -W -f '${db:Status-Abbrev} ${Package}\n' "$@" 2>/dev/null | sed -n 's/^.i  *//p') || true
    printf '%s\n' "$@" | grep -Fxv -f <(printf '%s\n' "$installed") || true
}

apt() {
    DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 -o Acquire::Retries=3 -q -y "$@"
}

install_packages() {
    local -a missing
    mapfile -t missing < <(missing_packages "$@")
    ((${#missing[@]})) || return 0
    need_root deploy/setup.sh
    say "installing ${#missing[@]} Debian packages: ${missing[*]}"
    if [[ -z ${updated:-} ]]; then
        quietly "$log" retry 3 apt update || die "the package lists cannot be fetched; is the network there?"
        updated=yes
    fi
    quietly "$log" retry 3 apt install --no-install-recommends "${missing[@]}" ||
        die "Debian packages cannot be installed: ${missing[*]} (rustc-web comes from bookworm-security: is that in your sources?)"
}

has_rustup() {
    command -v rustup >/dev/null 2>&1
}

download() {
    quietly "$log" retry 3 curl --proto '=https' --fail --silent --show-error --location --output "$2" "$1" ||
        die "$1 cannot be downloaded; is the network there?"
}

# Debian 12's Rust is too old. An existing default toolchain stays the default.
install_rust() {
    ! is_recent "$RUST_FLOOR" rustc || return 0
    say "installing Rust $RUST_FLOOR with rustup"
    if ! has_rustup; then
        download "https://static.rust-lang.org/rustup/dist/$(uname -m)-unknown-linux-gnu/rustup-init" "$work/rustup-init"
        chmod +x "$work/rustup-init"
        quietly "$log" "$work/rustup-init" -y --no-modify-path --default-toolchain none || die "rustup cannot be installed"
    fi
    quietly "$log" retry 3 rustup toolchain install "$RUST_FLOOR" --profile minimal --no-self-update ||
        die "Rust $RUST_FLOOR cannot be installed"
    use_toolchain
}

install_node() {
    ! is_recent "$NODE_FLOOR" node || return 0
    local machine
    machine=$(uname -m | sed 's/x86_64/x64/; s/aarch64/arm64/')
    say "installing Node.js $NODE in $NODE_CACHE"
    download "https://nodejs.org/dist/v$NODE/node-v$NODE-linux-$machine.tar.xz" "$work/node.tar.xz"
    rm -rf "$NODE_CACHE"
    mkdir -p "$NODE_CACHE"
    tar -xf "$work/node.tar.xz" -C "$NODE_CACHE" --strip-components 1 --no-same-owner
    use_toolchain
}

# The linker is dynamically linked with the LLVM it was built for.
bpf_linker_fits() {
    local linker
    linker=$(command -v bpf-linker) &&
        [[ $(bpf-linker --version 2>/dev/null) == "bpf-linker $BPF_LINKER" ]] &&
        [[ $(ldd "$linker") == *libLLVM[.-]*"$1"* ]]
}

install_bpf_linker() {
    local llvm
    llvm=$(llvm_major /usr/bin/rustc)
    case $llvm in
        21 | 22 | 23) ;;
        *) die "Debian's rustc is built with LLVM '${llvm:-?}'; bpf-linker $BPF_LINKER knows 21, 22 and 23" ;;
    esac
    install_packages "llvm-$llvm-dev" "libpolly-$llvm-dev"
    ! bpf_linker_fits "$llvm" || return 0
    say "building bpf-linker $BPF_LINKER with LLVM $llvm (one to two minutes)"
    LLVM_PREFIX=/usr/lib/llvm-$llvm PATH=/usr/lib/llvm-$llvm/bin:$PATH quietly "$log" retry 3 \
        cargo install bpf-linker --version "$BPF_LINKER" --locked --force --no-default-features --features "llvm-$llvm" ||
        die "bpf-linker cannot be built"
}

# The name by which the build of the eBPF programs asks rustup for Debian's compiler.
link_debian_rustc() {
    has_rustup || return 0
    [[ $(rustup toolchain list 2>/dev/null) == *debian-rustc* ]] || rustup toolchain link debian-rustc /usr
}

install_lints() {
    if cargo fmt --version >/dev/null 2>&1 && cargo clippy --version >/dev/null 2>&1; then
        return 0
    fi
    quietly "$log" retry 3 rustup component add rustfmt clippy || die "install rustfmt and clippy, and run this again"
}

# Guest kernels are downloaded with apt, which needs the package lists.
fetch_package_lists() {
    is_debian_12 && ! compgen -G '/var/lib/apt/lists/*_main_binary-*_Packages*' >/dev/null || return 0
    say "fetching Debian's package lists"
    quietly "$log" retry 3 apt update || die "the package lists cannot be fetched; is the network there?"
}

install_cargo_deny() {
    ! command -v cargo-deny >/dev/null 2>&1 || return 0
    say "building cargo-deny $CARGO_DENY (some minutes)"
    # Optimizing it takes longer than all that it ever does here.
    quietly "$log" retry 3 cargo install cargo-deny --version "$CARGO_DENY" --locked --debug || die "cargo-deny cannot be built"
}

install_cargo_deb() {
    [[ $(cargo deb --version 2>/dev/null) != *"$CARGO_DEB" ]] || return 0
    say "building cargo-deb $CARGO_DEB (one to two minutes)"
    quietly "$log" retry 3 cargo install cargo-deb --version "$CARGO_DEB" --locked --debug || die "cargo-deb cannot be built"
}

install_arm64_std() {
    [[ -z $(check_arm64_std) ]] || quietly "$log" retry 3 rustup target add aarch64-unknown-linux-gnu ||
        die "install Rust's standard library for aarch64-unknown-linux-gnu, and run this again"
}

# install_python NAME REQUIREMENTS WHAT: a virtual environment in the cache.
install_python() {
    local venv=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/$1 requirements=$2
    ! cmp -s "$requirements" "$venv/requirements.txt" || return 0
    say "installing $3 in $venv"
    /usr/bin/python3 -m venv --clear "$venv"
    quietly "$log" retry 3 "$venv/bin/pip" install -r "$requirements" || die "the Python packages cannot be installed"
    cp "$requirements" "$venv/requirements.txt"
}

# PyPI has libvirt's bindings only as source code.
install_nova() {
    install_python compute "$here/lab/openstack/compute-requirements.txt" "Nova, Glance and Placement"
    ln -sf /usr/lib/python3/dist-packages/libvirt*.{py,so} "${XDG_CACHE_HOME:-$HOME/.cache}"/fabric/compute/lib/python3*/site-packages
}

# Debian 12's Podman and netavark are too old for plugins.
install_netavark() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/runtimes
    if command -v micromamba >/dev/null; then
        ! compgen -G "$prefix/conda-meta/podman-$PODMAN-*" >/dev/null || return 0
        say "installing Podman $PODMAN and netavark $NETAVARK from conda-forge in $prefix"
        rm -rf "$prefix"
        quietly "$log" retry 3 micromamba create -y -p "$prefix" --override-channels -c conda-forge \
            "podman=$PODMAN" "netavark=$NETAVARK" || die "Podman cannot be installed"
    elif [[ ! -x $prefix/bin/netavark && ! -x $prefix/bin/podman ]]; then
        say "building netavark $NETAVARK (some minutes)"
        quietly "$log" retry 3 cargo install netavark --version "$NETAVARK" --locked --debug --bin netavark --root "$prefix" ||
            die "netavark cannot be built"
    fi
}

# Debian 12 does not have it.
install_actionlint() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/actionlint
    command -v micromamba >/dev/null && ! compgen -G "$prefix/conda-meta/actionlint-$ACTIONLINT-*" >/dev/null || return 0
    say "installing actionlint $ACTIONLINT from conda-forge in $prefix"
    rm -rf "$prefix"
    quietly "$log" retry 3 micromamba create -y -p "$prefix" --override-channels -c conda-forge --no-deps \
        "actionlint=$ACTIONLINT" || die "actionlint cannot be installed"
}

# Debian 12 has no kubelet or API server.
install_kubernetes() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/kubernetes
    local -a versions=("kubernetes=$KUBERNETES" "cni-plugins=$CNI_PLUGINS" "kubernetes-helm=$HELM" "coredns=$COREDNS")
    [[ $(cat "$prefix/versions" 2>/dev/null) != "${versions[*]}" ]] || return 0
    command -v micromamba >/dev/null || die "Kubernetes is installed from conda-forge: put micromamba on the path, and run this again"
    say "installing ${versions[*]} from conda-forge in $prefix"
    rm -rf "$prefix"
    quietly "$log" retry 3 micromamba create -y -p "$prefix" --override-channels -c conda-forge \
        "${versions[@]}" || die "Kubernetes cannot be installed"
    echo "${versions[*]}" >"$prefix/versions"
}

# It is only unpacked: installed, it would reconfigure this machine at the next boot.
unpack_cloud_init() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/cloud-init
    [[ ! -e $prefix/ready ]] || return 0
    command -v apt-get >/dev/null || { say "warning: the cloud-init test needs Debian's package, and so apt" && return; }
    say "unpacking Debian's cloud-init in $prefix"
    rm -rf "$prefix"
    mkdir -p "$prefix"
    (cd "$prefix" && quietly "$log" retry 3 apt download cloud-init) || die "cloud-init cannot be downloaded"
    dpkg-deb -x "$prefix"/cloud-init_*.deb "$prefix"
    # Some of its requests ignore the configured URL, and tests must not reach a real metadata service.
    find "$prefix" -name '*.py' -exec sed -i 's/169\.254\.169\.254/198.51.100.254/g' {} +
    touch "$prefix/ready"
}

install_console_tools() {
    local console=${here%/*}/fabric-node/console
    ! cmp -s "$console/package-lock.json" "$console/node_modules/.installed" || return 0
    say "installing the console's linters and test driver in $console/node_modules"
    quietly "$log" retry 3 env -C "$console" npm ci --include dev --no-audit --no-fund || die "the npm packages cannot be installed"
    cp "$console/package-lock.json" "$console/node_modules/.installed"
}

# install_tools PACKAGE…
install_tools() {
    install_packages "${BUILD[@]}" "$@"
    use_toolchain
    install_rust
    install_bpf_linker
    link_debian_rustc
    [[ -z ${groups[arm64]:-} ]] || install_arm64_std
}

# require_tools PACKAGE…
require_tools() {
    use_toolchain
    {
        [[ -n ${FABRIC_BIN:-} ]] || check_compilers "${here%/*}"
        [[ -n ${FABRIC_BIN:-} || -z ${groups[arm64]:-} ]] || check_arm64_std
        check_packages "$@"
    } | awk '!seen[$0]++ { print "  " $0 }' >"$log"
    [[ ! -s $log ]] || die "install these tools, and run this again:"$'\n'"$(<"$log")"
}

main() {
    local -A groups=()
    while (($#)); do
        case $1 in
            --for)
                need_value "$@"
                case $2 in
                    lab | vm | bgp | segment | runtimes | kubernetes | package | arm64 | image | ansible | bench) groups[$2]=1 ;;
                    libvirt | incus | nics | openstack) groups+=(["$2"]=1 [vm]=1) ;;
                    nova) groups+=([nova]=1 [openstack]=1 [libvirt]=1 [vm]=1) ;;
                    tests) groups+=([tests]=1 [ansible]=1 [bgp]=1 [image]=1 [vm]=1) ;;
                    long) groups+=([long]=1 [ansible]=1 [package]=1) ;;
                    *) usage_error "--for takes lab, vm, bgp, segment, libvirt, incus, nics, runtimes, openstack, nova, kubernetes, package, arm64, image, ansible, tests, long or bench" ;;
                esac
                shift 2
                ;;
            -h | --help) usage && return 0 ;;
            *) usage >&2 && usage_error "unknown argument $1" ;;
        esac
    done

    work=$(mktemp -d)
    log=$work/log
    trap 'rm -rf "$work"' EXIT
    if ((EUID == 0)); then
        exec 9>/run/lock/fabric-setup.lock
        flock 9
    fi
    local -a packages=("${LAB[@]}")
    mask_units nginx nginx.service
    if [[ -n ${groups[tests]:-} ]]; then
        packages+=("${TESTS[@]}")
        mask_units prometheus prometheus.service
        mask_units etcd-server etcd.service
        mask_units keepalived keepalived.service
        mask_units podman podman.{service,socket} podman-auto-update.{service,timer} podman-restart.service
    fi
    if [[ -n ${groups[runtimes]:-} ]]; then
        packages+=("${RUNTIMES[@]}")
        mask_units containerd containerd.service
    fi
    [[ -z ${groups[image]:-} ]] || packages+=("${IMAGE[@]}")
    if [[ -n ${groups[kubernetes]:-} ]]; then
        packages+=("${KUBE[@]}")
        mask_units containerd containerd.service
        mask_units etcd-server etcd.service
    fi
    if [[ -n ${groups[bgp]:-} ]]; then
        packages+=("${BGP[@]}")
        mask_units frr frr.service
        mask_units bird2 bird.service
    fi
    if [[ -n ${groups[segment]:-} ]]; then
        packages+=("${SEGMENT[@]}")
        mask_units redis-server redis-server.service
    fi
    if [[ -n ${groups[nova]:-} ]]; then
        packages+=("${NOVA[@]}")
        mask_units rabbitmq-server rabbitmq-server.service
        mask_units erlang-base epmd.{service,socket}
    fi
    [[ -z ${groups[vm]:-} ]] || packages+=("${VM[@]}")
    [[ -z ${groups[libvirt]:-} ]] || packages+=("${LIBVIRT[@]}")
    [[ -z ${groups[incus]:-} ]] || packages+=("${DEBIAN_GUESTS[@]}")
    [[ -z ${groups[nics]:-} ]] || packages+=("${NICS[@]}")
    [[ -z ${groups[openstack]:-} ]] || packages+=("${OPENSTACK[@]}")
    [[ -z ${groups[bench]:-} ]] || packages+=("${BENCH[@]}")
    [[ -z ${groups[package]:-} ]] || packages+=("${PACKAGE[@]}")
    [[ -z ${groups[arm64]:-} ]] || packages+=("${ARM64[@]}")
    [[ -z ${groups[ansible]:-} ]] || packages+=("${ANSIBLE[@]}")
    [[ -z ${groups[long]:-} ]] || packages+=("${LONG[@]}")
    if is_debian_12; then install_tools "${packages[@]}"; else require_tools "${packages[@]}"; fi
    [[ -z ${groups[package]:-} ]] || install_cargo_deb
    [[ -z ${groups[ansible]:-} ]] || install_python python "$here/../tests/ansible/requirements.txt" "ansible-core and the Python linters"
    [[ -z ${groups[openstack]:-} ]] || install_python openstack "$here/lab/openstack/requirements.txt" "Neutron, Octavia, Keystone and Tempest"
    [[ -z ${groups[nova]:-} ]] || install_nova
    [[ -z ${groups[runtimes]:-} ]] || install_netavark
    [[ -z ${groups[kubernetes]:-} ]] || install_kubernetes
    [[ -z ${groups[vm]:-} ]] || fetch_package_lists
    if [[ -n ${groups[tests]:-} ]]; then
        install_lints
        install_cargo_deny
        install_actionlint
        install_node
        install_console_tools
        unpack_cloud_init
    fi
}

main "$@"
