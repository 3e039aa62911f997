# shellcheck shell=bash
# The test build. It selects the whole workspace, because each other selection resolves other features and compiles the
# dependencies again. Only --quick must leave out the crates that need the eBPF toolchain.
# shellcheck disable=SC2154 # tier is set by run.sh

# A jq function that names a cargo target's stage: CRATE/lib, CRATE/TEST, or scenarios.
readonly STAGE_NAME='def stage(crate): if .name == "scenarios" then .name
    else "\(crate)/\(if .kind == ["lib"] then "lib" else .name end)" end;'

# Prints "STAGE CARGO-FLAG" for every test suite of the workspace.
list_suites() {
    cargo metadata --no-deps --locked --format-version 1 | jq -r "$STAGE_NAME"'
        .packages[] | .name as $crate | .targets[] | select(.test)
        | "\(stage($crate)) --\(.kind[0])\(if .kind == ["lib"] then "" else "=" + .name end)"'
}

# build_tests CARGO-FLAG…: prints "STAGE<tab>CRATE-FOLDER<tab>EXECUTABLE" for every suite that was built.
build_tests() {
    # Optimizing membership takes minutes, which only the long simulations win back.
    [[ $tier != long ]] || set -- --config profile.dev.package.membership.opt-level=1 "$@"
    if [[ $tier == quick ]]; then set -- "${PURE_CRATES[@]/#/--package=}" "$@"; else set -- --workspace "$@"; fi
    cargo test --locked --no-run --message-format json-render-diagnostics "$@" | jq -r "$STAGE_NAME"'
        select(.executable and .profile.test)
        | (.package_id | capture("(?<name>[^/#]+)[#@][^/#@]+$").name) as $crate
        | [(.target | stage($crate)), (.manifest_path | rtrimstr("/Cargo.toml")), .executable] | @tsv'
}
