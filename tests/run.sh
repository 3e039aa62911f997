#!/usr/bin/env bash
# Runs the lints and tests; see tests/README.md. Except with --quick, it needs root and Debian 12.
# The last line is `N passed, N failed, N skipped`; the exit code is 0 only if nothing failed.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"
# shellcheck source=tests/run/cargo.sh
source "$repo/tests/run/cargo.sh"
# shellcheck source=tests/run/lint.sh
source "$repo/tests/run/lint.sh"
# shellcheck source=tests/run/report.sh
source "$repo/tests/run/report.sh"
# shellcheck source=tests/run/stages.sh
source "$repo/tests/run/stages.sh"
# shellcheck source=tests/run/background.sh
source "$repo/tests/run/background.sh"

target=${CARGO_TARGET_DIR:-$repo/target}
tier=default
# The cargo flag that builds each Rust test suite, by stage.
declare -A suites=()
declare -a filter=() kernel_flags=() selected=()

usage() {
    cat <<'USAGE'
usage: tests/run.sh [--quick | --long] [--list] [--only STAGE [FILTER]]
  --quick     only the crates that need neither root nor the eBPF toolchain; installs nothing
  --long      also soak tests, an upgrade from the previous release, guests and platforms, with random seeds and more of them
  --list      print the stages; with --only, print the tests of that stage
  --only      run one stage, all stages of a crate, or `lint`; FILTER selects Rust tests by part of their name
  --kernels   run only the guest kernels, with the tests of --long
Environment: FABRIC_SEED=N repeats the random choices of a run. FABRIC_BIN=DIR and FABRIC_PREVIOUS=DIR name prebuilt binaries
of this build and of the previous release. FABRIC_LOAD=0.5 halves the load of the soak tests.
USAGE
}

# select_stages [STAGE]: fills `suites` and `selected`. Without STAGE, the stages of other tiers count as skipped.
select_stages() {
    local name flag
    local -a all=("${LINTS[@]}" doc)
    while read -r name flag; do
        [[ $name == scenarios ]] || all+=("$name")
        suites[$name]=$flag
    done < <(list_suites)
    ((${#suites[@]})) || die "cargo lists no test suite"
    for name in "${all[@]}" "${LAB_STAGES[@]}" "${LONG_STAGES[@]}" clippy; do
        [[ -z $1 || $1 == "$name" || $1 == "${name%/*}" ]] || { [[ $1 == lint ]] && is_lint "$name"; } || continue
        if ! is_in_tier "$name"; then
            [[ -n $1 ]] || skip "$name" "not in this tier"
        elif ((EUID != 0)) && needs_root "$name"; then
            [[ -z ${FABRIC_REQUIRE_PRIVILEGED:-} ]] || die "the stage $name needs root"
            skip "$name" "needs root"
        else
            if needs_daemon "$name" && [[ $FABRIC_BIN == "$target/release" ]] && ! is_among release "${selected[@]}"; then
                selected+=(release)
            fi
            selected+=("$name")
            [[ ${#filter[@]} == 0 || -n ${suites[$name]:-} || $name == openstack/scenarios ]] || usage_error "the stage $name takes no filter"
        fi
    done
    ((${#selected[@]} + skipped)) || usage_error "this tier has no stage '$1'; see tests/run.sh --list and --long --list"
}

# Builds the selected test suites.
run_build() {
    local name
    local -A flags=()
    for name in "${selected[@]}"; do
        [[ -z ${suites[$name]:-} ]] || flags[${suites[$name]}]=1
        # Cargo builds a crate's binaries for its integration tests.
        ! needs_daemon "$name" || [[ $FABRIC_BIN != "$target/debug" ]] || flags[--test=process]=1
        ! is_among "$name" reference packages/image || [[ $FABRIC_BIN != "$target/debug" ]] || flags[--test=render]=1
        [[ $name != fleet ]] || flags[--lib]=1
        [[ $name != kernels ]] || flags+=([--test=packets]=1 [--test=wire]=1 [--test=namespaces]=1)
    done
    ((${#flags[@]} == 0)) || build_tests "${!flags[@]}" >"$logs/executables"
}

# Each crate is built alone, so that it has the features of its package.
run_release() {
    cargo build --release --locked -p fabric-node || return
    [[ ! " ${selected[*]}" =~ \ (guests|reference|packages/image|kubernetes/) ]] || cargo build --release --locked -p fabric-kube
}

# Removes what killed tests left: labs and namespaces whose names have the id of a process that is gone, and this run's own.
remove_leftovers() {
    local path name
    for path in /run/fabric-lab/t[0-9]*-* /run/netns/{t,host}[0-9]*-*; do
        name=${path##*/}
        [[ -e $path && $name =~ ^(t|host)([0-9]+)- && ( ${BASH_REMATCH[2]} == "$$" || ! -e /proc/${BASH_REMATCH[2]} ) ]] || continue
        say "removing $name, which a killed test left"
        case $path in
            /run/netns/*) ip netns delete "$name" || true ;;
            *) deploy/lab.sh --id "$name" down || true ;;
        esac
    done
}

# Whatever ends the run, nothing of it stays.
after_all() {
    undisturbed
    stop_background
    ((EUID != 0)) || remove_leftovers
    rm -rf "$logs"
}

# build_stage NAME COMMAND…: a build counts only if it fails.
build_stage() {
    local before=$failed
    stage "$@"
    ((failed > before)) && return 1
    passed=$((passed - 1))
}

# run_stages [STAGE]: a failure of a build, or of a lint before it, ends the run.
run_stages() {
    local name built='' is_stopped=
    local -a deferred=()
    [[ -n $1 || $tier == long ]] || plan_background
    for name in "${selected[@]}"; do
        if [[ -n ${background[$name]:-} ]]; then
            deferred+=("$name")
            continue
        fi
        if [[ -z $built$is_stopped ]] && ! is_lint "$name"; then
            built=yes
            if build_stage build run_build; then start_background; else is_stopped=yes; fi
        fi
        if [[ -n $is_stopped ]]; then
            [[ $name == release ]] || skip "$name" "an earlier stage failed"
        elif [[ $name == release ]]; then
            build_stage "$name" run_release || is_stopped=yes
        else
            stage "$name" run_stage "$name"
        fi
        [[ -n $built ]] || ((failed == 0)) || is_stopped=yes
    done
    for name in "${deferred[@]}"; do
        if [[ -n $is_stopped ]]; then skip "$name" "an earlier stage failed"; else stage "$name" await_background "$name"; fi
    done
    ((${#filter[@]} == 0 || passed + failed + skipped > 0)) || usage_error "no test name contains '${filter[*]}'"
}

list_tests() {
    local name
    run_build
    for name in "${selected[@]}"; do
        if [[ -n ${suites[$name]:-} ]]; then
            run_suite "$name" --list | sed -n "s|\(.*\): test$|$name \1|p"
        elif [[ $name != release ]]; then
            echo "$name"
        fi
    done
}

main() {
    local only='' list=''
    while (($#)); do
        case $1 in
            --quick | --long)
                [[ $tier == default ]] || usage_error "give only one of --quick and --long"
                tier=${1#--}
                ;;
            --list) list=yes ;;
            --only)
                need_value "$@" && only=$2 && shift
                [[ ${2:--} == -* ]] || { filter=("$2") && shift; }
                ;;
            --kernels) only=kernels kernel_flags=(--all) ;;
            -h | --help) usage && return 0 ;;
            *) usage >&2 && usage_error "unknown argument $1" ;;
        esac
        shift
    done
    if [[ $tier == long ]]; then
        kernel_flags=(--all)
        : "${FABRIC_BIN:=$target/release}"
        export FABRIC_LONG=1 FABRIC_SEED=${FABRIC_SEED:-$SRANDOM} PROPTEST_CASES=${PROPTEST_CASES:-4096}
        # The limit on discarded cases does not grow with the number of cases by itself.
        export PROPTEST_MAX_GLOBAL_REJECTS=$((PROPTEST_CASES * 2))
    fi
    export FABRIC_SEED=${FABRIC_SEED:-0} FABRIC_BIN=${FABRIC_BIN:-$target/debug}
    export PROPTEST_RNG_SEED=$FABRIC_SEED
    [[ $FABRIC_SEED =~ ^[0-9]{1,18}$ ]] || usage_error "FABRIC_SEED must be a number"
    cd "$repo"
    if [[ $tier == quick ]]; then
        command -v jq >/dev/null || die "--quick needs jq"
    else
        "$repo/deploy/setup.sh" --for tests
    fi
    use_toolchain
    select_stages "$only"
    logs=$(mktemp -d)
    trap after_all EXIT
    if [[ -z $list ]]; then
        say "FABRIC_SEED=$FABRIC_SEED"
        run_stages "$only"
        summary
    elif [[ -n $only ]]; then
        list_tests
    else
        printf '%s\n' "${selected[@]}" | grep -vx release
    fi
}

main "$@"
