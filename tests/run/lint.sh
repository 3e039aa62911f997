# shellcheck shell=bash
# The format and lint stages.

# cannot_run REASON: makes the stage count as skipped.
cannot_run() {
    printf '%s\n' "skipped: $1" "test result: ok. 0 passed; 0 failed; 1 ignored"
}

run_format() {
    cargo fmt --all --check && cargo fmt --manifest-path datapath/ebpf/Cargo.toml --check &&
        cargo fmt --manifest-path datapath/sdk/Cargo.toml --check &&
        diff tests/sdk/builtins.rs <(rustfmt <tests/sdk/builtins.rs)
}

run_shellcheck() {
    find deploy tests -name target -prune -o -name '*.sh' -exec shellcheck -x .ci/run {} +
}

# Dependencies go one way, and no client depends on the datapath.
dependency_order() {
    local found
    found=$(cargo metadata --no-deps --locked --format-version 1 | jq -r '
        {"membership": [], "overlay": ["membership"], "datapath-common": [],
         "datapath": ["datapath-common", "overlay", "membership"],
         "fabric-client": ["overlay", "membership"], "fabricctl": ["fabric-client", "overlay", "membership"],
         "fabric-node": ["fabricctl", "fabric-client", "datapath", "overlay", "membership"], "fabric-tests": ["membership"],
         "fabric-kube": ["fabric-client", "overlay", "membership"]} as $may
        | .packages[] | .name as $name
        | .dependencies[] | select(.path) | .name | select(. as $on | ($may[$name] // []) | index($on) | not)
        | "\($name) must not depend on \(.)"') || return 1
    [[ -z $found ]] || { printf '%s\n' "$found" && return 1; }
}

unsafe_only_in_datapath() {
    local manifest found=0
    for manifest in membership overlay fabric-node{,/client,/ctl} deploy/kubernetes tests; do
        if ! grep -A1 '^\[lints\]' "$manifest/Cargo.toml" | grep -q '^workspace = true'; then
            echo "$manifest/Cargo.toml does not take the workspace's lints, which forbid unsafe"
            found=1
        fi
    done
    ! grep -rnE --include='*.rs' --exclude-dir=target '\bunsafe( +(fn|impl|extern|trait)\b| *\{)' membership overlay fabric-node deploy/kubernetes tests || found=1
    return "$found"
}

run_structure() {
    dependency_order && unsafe_only_in_datapath && tests/layers.py
}

run_dependencies() {
    cargo deny --locked check bans licenses sources
}

run_advisories() {
    if timeout 30 cargo deny fetch db &>/dev/null; then
        cargo deny --locked check advisories
    else
        cannot_run "the advisory database is unreachable"
    fi
}

run_ruff() {
    local ruff=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/python/bin/ruff
    "$ruff" check --no-cache && "$ruff" format --no-cache --check
}

# The stages ansible-lint and neutron-driver check the types of their own code.
run_mypy() {
    "${XDG_CACHE_HOME:-$HOME/.cache}/fabric/python/bin/mypy" --strict --cache-dir /dev/null tests/reference.py
}

run_workflow() {
    local PATH=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/actionlint/bin:$PATH
    if command -v actionlint >/dev/null; then
        actionlint .github/workflows/*.yml
    else
        cannot_run "it needs actionlint, or micromamba to install that"
    fi
}

run_ansible_lint() {
    tests/ansible/lint.sh
}

# mypy, and the unit tests that need no Neutron.
run_neutron_driver() {
    deploy/openstack/check.sh
}

# Also checks the console's types, and that its vendored files equal those of the pinned packages.
run_eslint() (
    cd fabric-node/console || return
    for file in @dagrejs/dagre/dist/dagre.min.js{,.LEGAL.txt} diff/dist/diff.min.js; do
        cmp "node_modules/$file" "assets/vendor/${file##*/}" || return
    done
    cmp node_modules/diff/LICENSE assets/vendor/diff.LICENSE.txt && node_modules/.bin/eslint && node_modules/.bin/tsc
)

# The dashboard's queries are checked by wrapping them in recording rules.
run_promtool() (
    cd deploy/monitoring || return
    promtool check rules --lint-fatal alerts.yml && promtool test rules alerts.test.yml &&
        jq '[.panels[].targets[] | {record: "query", expr: (.expr | gsub("[$]__rate_interval"; "5m"))}]
            | {groups: [{name: "dashboard", rules: .}]}' dashboard.json | promtool check rules --lint none /dev/stdin
)

run_clippy() {
    cargo clippy --workspace --all-targets --features fabricctl/standalone --locked -- -D warnings && clippy_ebpf && clippy_sdk
}

# The eBPF programs are checked for the host's target, because the toolchain that builds them may have no clippy.
clippy_ebpf() {
    RUSTC_BOOTSTRAP=1 cargo clippy --manifest-path datapath/ebpf/Cargo.toml --bin fabric --locked \
        --target-dir "${CARGO_TARGET_DIR:-target}/ebpf-clippy" -- -D warnings
}

# The Rust SDK of ABI 2, in the project that `fabricctl function new` creates, and with its test program.
clippy_sdk() (
    project=$(mktemp -d) || return
    trap 'rm -rf "$project"' EXIT
    cp datapath/sdk/abi2/{fabric.rs,template/main.rs} tests/sdk/builtins.rs "$project"
    for program in main builtins; do
        clippy-driver --edition 2024 --crate-type lib --emit metadata --out-dir "$project" -D warnings \
            -D clippy::undocumented_unsafe_blocks "$project/$program.rs" || return
    done
)
