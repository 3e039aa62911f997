# shellcheck shell=bash
# Which Rust builds what. A rustup toolchain that is recent enough builds the host side; without one Debian's rustc-web
# builds everything. The eBPF side needs Debian's compiler (its source package is there) or a nightly with rust-src.

readonly RUST_FLOOR=1.95
readonly ARM64_CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/arm64

# Puts cargo's binaries on the path and, where rustup's compiler is missing or too old, Debian's before them.
use_toolchain() {
    PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
    if ! recent_rustc rustc && recent_rustc /usr/bin/rustc; then
        PATH="/usr/bin:$PATH"
    fi
    export PATH
}

# recent_rustc COMMAND
recent_rustc() {
    local version
    version=$("$1" --version 2>/dev/null | cut -d ' ' -f 2) || return 1
    [[ -n $version && $(printf '%s\n' "$RUST_FLOOR" "$version" | sort -V | head -n 1) == "$RUST_FLOOR" ]]
}

# Major version of the LLVM that Debian's rustc was built with: bpf-linker must be built with the same.
llvm_major() {
    /usr/bin/rustc -vV 2>/dev/null | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p'
}

# Sets up `cargo build --target aarch64-unknown-linux-gnu`, after `setup.sh --for arm64`.
use_arm64_toolchain() {
    use_toolchain
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    [[ -d $ARM64_CACHE/rust ]] || return 0
    # Only Debian's compiler can read Debian's standard library.
    export RUSTC=/usr/bin/rustc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUSTFLAGS=--sysroot=$ARM64_CACHE/rust/usr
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
