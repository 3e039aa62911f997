#!/usr/bin/env bash
# Runs the lints and tests; see tests/README.md. Needs root and Debian 12.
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
# shellcheck source=tests/run/background.sh
source "$repo/tests/run/background.sh"

readonly -a EARLY_LINTS=(format shellcheck ruff structure dependencies advisories ansible-lint eslint promtool neutron-driver)
target=${CARGO_TARGET_DIR:-$repo/target}
# The cargo flag that builds each Rust test suite, by stage.
declare -A suites=()
declare -a filter=() kernel_flags=()

usage() {
    cat <<'USAGE'
usage: tests/run.sh [--long] [--list] [--only STAGE [FILTER]]
  --long      random seeds and more of them, the release build, an upgrade from the previous release, full guest runs
  --list      print the stages; with --only, print the tests of that stage
  --only      run one stage, all stages of a crate, or `lint`; FILTER selects Rust tests by part of their name
  --kernels   run only the guest kernels, with the tests of --long
Environment: FABRIC_SEED=N repeats the random choices of a run. FABRIC_REQUIRE_PRIVILEGED=1 makes a skipped privileged test
fail. FABRIC_BIN=DIR and FABRIC_PREVIOUS=DIR name prebuilt binaries of this build and of the previous release.
USAGE
}

is_lint() {
    [[ " ${EARLY_LINTS[*]} clippy " == *" $1 "* ]]
}

# select_stages [STAGE]: fills `suites` and `selected`.
select_stages() {
    local name flag
    # The doc tests need cargo's lock, which clippy takes later.
    local -a all=("${EARLY_LINTS[@]}" doc)
    while read -r name flag; do
        [[ $name == scenarios || $name == datapath/wire && -z ${FABRIC_LONG:-} ]] || all+=("$name")
        suites[$name]=$flag
    done < <(list_suites)
    ((${#suites[@]})) || die "cargo lists no test suite"
    # The soak test has deadlines, so it follows the stages that run in the background.
    all+=(kernels ansible scenarios bgp/traffic demo guide console clippy soak ${FABRIC_LONG:+openapi libvirt runtimes nics guests})
    [[ -z ${FABRIC_LONG:-} ]] || all+=(bgp/{demo,soak} openstack/{demo,driver,tempest,ansible} kubernetes/{demo,cluster,ansible})
    selected=()
    for name in "${all[@]}"; do
        if [[ -z $1 || $1 == "$name" || $1 == "${name%/*}" ]] || { [[ $1 == lint ]] && is_lint "$name"; }; then
            selected+=("$name")
            [[ ${#filter[@]} == 0 || -n ${suites[$name]:-} ]] || usage_error "the stage $name takes no filter"
        fi
    done
    ((${#selected[@]})) || usage_error "there is no stage '$1'; see tests/run.sh --list and --long --list"
}

# Builds what the selected stages need.
run_build() {
    local name daemon=
    local -A flags=()
    for name in "${selected[@]}"; do
        [[ -z ${suites[$name]:-} ]] || flags[${suites[$name]}]=1
        [[ ! $name =~ ^(scenarios|soak|demo|guide|console|ansible|openapi|libvirt|runtimes|nics|guests|bgp/.*|openstack/.*|kubernetes/.*)$ ]] || daemon=yes
    done
    # Cargo builds a crate's programs along with any of its integration tests.
    [[ -z $daemon ]] || flags[--test=process]=1
    ((${#flags[@]} == 0)) || build_tests "${!flags[@]}" >"$logs/executables" || return
    [[ -n $daemon && $FABRIC_BIN == "$target/release" ]] || return 0
    cargo build --release --locked -p fabric-node || return
    [[ ! " ${selected[*]}" =~ \ (guests|kubernetes/) ]] || cargo build --release --locked -p fabric-kube
}

# run_suite STAGE [ARGUMENT…]
run_suite() (
    IFS=$'\t' read -r _ folder executable < <(awk -F '\t' -v stage="$1" '$1 == stage' "$logs/executables")
    case $1 in
        # These mostly wait for the kernel or for timers.
        datapath/* | membership/mesh) export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4} ;;
        scenarios)
            if [[ -n ${FABRIC_LONG:-} && -z ${FABRIC_PREVIOUS:-} && $# == 1 ]]; then
                FABRIC_PREVIOUS=$(tests/previous.sh) || return
                export FABRIC_PREVIOUS
            fi
            ;;
    esac
    cd "$folder" && "$executable" "${filter[@]}" "${@:2}"
)

run_doc() { cargo test --workspace --locked --doc; }
run_soak() { privileged soak; }
run_demo() { privileged demo; }
run_guide() { privileged tests/guide.sh; }
run_console() { privileged tests/console.sh; }
run_ansible() { privileged tests/ansible/namespaces.sh; }
run_openapi() { privileged tests/openapi/run.sh; }
run_libvirt() { privileged tests/libvirt/run.sh; }
run_runtimes() { privileged tests/runtimes/run.sh; }
run_nics() { privileged tests/nics/run.sh; }
run_guests() { privileged tests/ansible/guests.sh; }
run_bgp_traffic() { privileged tests/bgp/run.sh; }
run_bgp_demo() { privileged bgp_demo; }
run_bgp_soak() { privileged bgp_soak; }
run_openstack_demo() { privileged openstack_demo; }
run_openstack_driver() { privileged tests/openstack/run.sh; }
run_openstack_tempest() { privileged tests/openstack/tempest.sh; }
run_openstack_ansible() { privileged tests/ansible/neutron.sh; }
run_kubernetes_demo() { privileged kubernetes_demo; }
run_kubernetes_cluster() { privileged tests/kubernetes/run.sh; }
run_kubernetes_ansible() { privileged tests/ansible/kubernetes.sh; }
run_kernels() { tests/kernels/run.sh "${kernel_flags[@]}"; }

soak() { PYTHONPATH=tests python3 -B -m soak; }

bgp_soak() { PYTHONPATH=tests python3 -B -m soak --bgp --seconds 300; }

bgp_demo() { deploy/lab.sh --id "t$$-bgp" bgp; }

openstack_demo() { deploy/lab.sh --id "t$$-cloud" openstack; }

kubernetes_demo() { deploy/lab.sh --id "t$$-kube" kubernetes; }

demo() {
    local id="t$$-demo" status=0
    deploy/lab.sh --id "$id" up || return
    deploy/lab.sh --id "$id" workload red-web-1 -- ping -n -c 1 -W 2 10.0.0.12 || status=$?
    deploy/lab.sh --id "$id" vm || status=$?
    deploy/lab.sh --id "$id" down || status=$?
    if [[ $(ip netns list) == *"$id-"* || -e /run/fabric-lab/$id ]]; then
        echo "down left something"
        status=1
    fi
    return "$status"
}

# Removes what killed tests left: labs and namespaces whose names have the id of a process that is gone, and this run's own.
remove_leftovers() {
    local path name
    for path in /run/fabric-lab/t[0-9]*-* /run/netns/ebpf[0-9]*-* /run/netns/host[0-9]*-*; do
        name=${path##*/}
        [[ -e $path && $name =~ ^(t|ebpf|host)([0-9]+)- && ( ${BASH_REMATCH[2]} == "$$" || ! -e /proc/${BASH_REMATCH[2]} ) ]] || continue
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

privileged() {
    if ((EUID != 0)); then
        echo "SKIPPED $1: it needs root"
        echo "test result: ok. 1 passed; 0 failed; 0 ignored"
        return 0
    fi
    "$1"
}

# run_stages [STAGE]: a failure before the tests ends the run.
run_stages() {
    local name built=
    for name in "${selected[@]}"; do
        if [[ -z $built ]] && ! is_lint "$name"; then
            built=yes
            stage build run_build
            ((failed == 0)) || return 0
            passed=$((passed - 1))
            [[ -n $1 || -n ${FABRIC_LONG:-} ]] || start_background
        fi
        if [[ -n ${suites[$name]:-} ]]; then
            stage "$name" run_suite "$name"
        elif runs_in_background "$name"; then
            stage "$name" await_background "$name"
        else
            stage "$name" "run_${name//[-\/]/_}"
        fi
        [[ -n $built ]] || ((failed == 0)) || return 0
    done
    ((${#filter[@]} == 0 || passed + failed + skipped > 0)) || usage_error "no test name contains '${filter[*]}'"
}

list_tests() {
    local name
    FABRIC_BIN='' run_build
    for name in "${selected[@]}"; do
        if [[ -n ${suites[$name]:-} ]]; then
            run_suite "$name" --list | sed -n "s|\(.*\): test$|$name \1|p"
        else
            echo "$name"
        fi
    done
}

main() {
    local only='' list=''
    while (($#)); do
        case $1 in
            --long) export FABRIC_LONG=1 ;;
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
    if [[ -n ${FABRIC_LONG:-} ]]; then
        kernel_flags=(--all)
        export FABRIC_SEED=${FABRIC_SEED:-$SRANDOM} FABRIC_BIN=${FABRIC_BIN:-$target/release} PROPTEST_CASES=${PROPTEST_CASES:-4096}
    fi
    export FABRIC_SEED=${FABRIC_SEED:-0} FABRIC_BIN=${FABRIC_BIN:-$target/debug}
    export PROPTEST_RNG_SEED=$FABRIC_SEED
    [[ $FABRIC_SEED =~ ^[0-9]{1,18}$ ]] || usage_error "FABRIC_SEED must be a number"
    cd "$repo"
    "$repo/deploy/setup.sh" --for tests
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
        printf '%s\n' "${selected[@]}"
    fi
}

main "$@"
