#!/usr/bin/env bash
# Builds and runs Rust functions with rustup's Rust. A project keeps the copy of the SDK that it was created with, so the
# copies of all releases must work too. Needs root.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"

readonly -a RELEASES=(95e20c0 d4f92bc)
target=${CARGO_TARGET_DIR:-$repo/target}
fabricctl=${FABRIC_BIN:-$target/release}/fabricctl

# Prints a capture of one UDP packet to port 8000.
capture() {
    tr -d ' \n' <<'HEX' | tr a-f A-F | basenc --base16 --decode
d4c3b2a1 0200 0400 00000000 00000000 ffff0000 01000000
00000000 00000000 2a000000 2a000000
020000000002 020000000001 0800
4500 001c 0000 4000 4011 26cf 0a000001 0a000002
9c40 1f40 0008 0000
HEX
}

# expect_verdict PORT VERDICT
expect_verdict() {
    local output
    output=$("$fabricctl" function test gate/gate.fpk sample.pcap --config "port: $1")
    grep -qw "$2" <<<"$output" || die "with port $1, the verdict is not $2: $output"
}

check() {
    say "$1"
    quietly log "$fabricctl" function build gate
    expect_verdict 8000 drop
    expect_verdict 23 'done'
}

need_root "$0"
use_rustup_for_ebpf "$target/rustup" || die "rustup's Rust cannot be set up for eBPF"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
capture >sample.pcap
"$fabricctl" function new gate --lang rust

# `function build` allows this lint, but users also run cargo themselves.
sed -i 's/^#!\[no_std\]/&\n#![deny(warnings, invalid_runtime_symbol_definitions)]/' gate/src/main.rs
check "the template"
cp "$repo/tests/sdk/builtins.rs" gate/src/main.rs
check "the builtins"
for release in "${RELEASES[@]}"; do
    git -C "$repo" show "$release:datapath/sdk/abi2/fabric.rs" >gate/src/fabric.rs
    check "the builtins of release $release"
done
say "passed"
