# shellcheck shell=bash
# The project's own benchmark tools.
# shellcheck disable=SC2154,SC2034 # repo is set by bench.sh; load_tool is for traffic.sh

# tool NAME: prints its path.
tool() {
    printf '%s/%s\n' "${FABRIC_BIN:-${CARGO_TARGET_DIR:-$repo/target}/release}" "$1"
}

# The tools are binaries, not examples: those would enable the tests' features and so recompile the release build.
build_tools() {
    if [[ -z ${FABRIC_BIN:-} ]]; then
        use_toolchain
        say "building the release and the benchmark tools"
        quietly "$samples.log" cargo build --manifest-path "$repo/Cargo.toml" --release --locked --workspace --bins ||
            die "the build failed"
        rm -f "$samples.log"
    fi
    load_tool=$(tool fabric-load)
    [[ -x $load_tool ]] || die "$load_tool is missing; build it with: cargo build --release --workspace --bins"
}
