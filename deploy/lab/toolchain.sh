# shellcheck shell=bash
# Selects the compilers and Node.js. rustup's Rust builds everything except the eBPF programs. On Debian 12, rustc-web
# builds those: bpf-linker must use the compiler's LLVM, and Debian has the development files only for its own compiler.

readonly RUST_FLOOR=1.100
readonly NODE_FLOOR=26
readonly BPF_LINKER=0.13.0
readonly NODE_CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/node
readonly ARM64_CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/arm64

# Uses the default Rust and Node.js if they are recent enough, and otherwise those that deploy/setup.sh installed.
use_toolchain() {
    export PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
    if ! is_recent "$RUST_FLOOR" rustc && is_recent "$RUST_FLOOR" rustup run "$RUST_FLOOR" rustc; then
        export RUSTUP_TOOLCHAIN=$RUST_FLOOR
    fi
    [[ ! -d $NODE_CACHE ]] || is_recent "$NODE_FLOOR" node || PATH=$NODE_CACHE/bin:$PATH
}

# is_recent VERSION COMMAND…: whether the command reports at least that version.
is_recent() {
    [[ $(RUSTUP_AUTO_INSTALL=0 "${@:2}" --version 2>/dev/null) =~ [0-9]+\.[0-9.]+ ]] &&
        printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort -C -V
}

# llvm_major RUSTC: the major version of a compiler's LLVM. bpf-linker must be built with the same.
llvm_major() {
    "$1" -vV 2>/dev/null | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p'
}

# use_rustup_for_ebpf FOLDER: builds the eBPF programs with the current rustup toolchain. Installs a bpf-linker in the
# folder that uses that toolchain's own LLVM library.
use_rustup_for_ebpf() {
    local sysroot linker llvm
    use_toolchain
    sysroot=$(rustc --print sysroot) && rustup component add rust-src || return
    linker=$1/bpf-linker-$(rustc --version | cut -d ' ' -f 2)
    llvm=$(compgen -G "$sysroot/lib/libLLVM.so.*") || return
    RUSTFLAGS="-Clink-arg=$llvm -Clink-arg=-Wl,-rpath,$sysroot/lib" CARGO_TARGET_DIR=$linker/build \
        cargo install bpf-linker --version "$BPF_LINKER" --locked --debug --root "$linker" \
        --no-default-features --features "no-llvm-linking,llvm-$(llvm_major rustc)" || return
    export PATH=$linker/bin:$PATH FABRIC_EBPF_TOOLCHAIN=${sysroot##*/}
}

# Sets up `cargo build --target aarch64-unknown-linux-gnu`, after `setup.sh --for arm64`.
use_arm64_toolchain() {
    use_toolchain
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
}

# arm64_apt get|cache ARGUMENT…: runs apt-get or apt-cache with private state, so that this machine gains no architecture.
arm64_apt() {
    mkdir -p "$ARM64_CACHE"/apt/{lists,archives}/partial
    cat >"$ARM64_CACHE/apt/config" <<CONFIG
#clear APT::Architectures;
#clear APT::Update;
APT { Architecture "arm64"; Architectures { "arm64"; }; Install-Recommends "false"; };
Dir { State "$ARM64_CACHE/apt"; State::status "/dev/null"; Cache "$ARM64_CACHE/apt"; };
Acquire::Retries "3";
CONFIG
    "apt-$1" -c "$ARM64_CACHE/apt/config" "${@:2}"
}

# unpack_arm64 NAME PACKAGE…: unpacks Debian's arm64 packages and their dependencies in $ARM64_CACHE/NAME, once per list.
unpack_arm64() {
    local root=$ARM64_CACHE/${1:?} deb
    shift
    [[ $(cat "$root.packages" 2>/dev/null) != "$*" ]] || return 0
    rm -rf "$root" "$root.packages"
    arm64_apt get clean && arm64_apt get -qq update && arm64_apt get -qq install --download-only "$@" || return
    for deb in "$ARM64_CACHE"/apt/archives/*.deb; do
        dpkg-deb -x "$deb" "$root" && rm "$deb" || return
    done
    echo "$*" >"$root.packages"
}
