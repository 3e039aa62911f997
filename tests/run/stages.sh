# shellcheck shell=bash
# The stages of each tier, and how to run those that are no lint.
# shellcheck disable=SC2154 # tier, logs, filter and kernel_flags are set by run.sh

# Clippy is a lint too, but reports last.
readonly -a LINTS=(format shellcheck ruff mypy structure dependencies advisories ansible-lint eslint promtool neutron-driver workflow)
# Those that need the most CPU time come first, so that in the background they end before the scenarios begin.
readonly -a LAB_STAGES=(console kernels ansible scenarios bgp/traffic vlan/traffic demo guide reference packages/image)
readonly -a LONG_STAGES=(soak openapi libvirt runtimes nics guests bgp/{demo,soak} openstack/{demo,driver,nova,tempest,scenarios,ansible}
    kubernetes/{demo,cluster,reference,chart,hosts,migration,ansible} recovery/{ansible,soak} vlan/demo segment/{demo,soak}
    fleet sites incus fuzz rustup sdk arm64 packages/{debian13,rpm,source,arm64})
# These build without the eBPF toolchain, and their tests need no root.
readonly -a PURE_CRATES=(membership overlay datapath-common fabric-client fabricctl fabric-kube)

# is_among WORD WORD…
is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

is_lint() { is_among "$1" "${LINTS[@]}" clippy; }

is_in_tier() {
    case $tier in
        quick) is_among "${1%/*}" format "${PURE_CRATES[@]}" ;;
        default) ! is_among "$1" "${LONG_STAGES[@]}" ;;
    esac
}

needs_root() { ! is_among "${1%/*}" "${LINTS[@]}" "${PURE_CRATES[@]}" clippy doc kernels; }

needs_daemon() { ! is_among "$1" kernels rustup arm64 fleet fuzz packages/{source,arm64} && is_among "$1" "${LAB_STAGES[@]}" "${LONG_STAGES[@]}"; }

run_stage() {
    if [[ -n ${suites[$1]:-} ]]; then run_suite "$1"; else "run_${1//[-\/]/_}"; fi
}

# run_suite STAGE [ARGUMENT…]
run_suite() (
    IFS=$'\t' read -r _ folder executable < <(awk -F '\t' -v stage="$1" '$1 == stage' "$logs/executables")
    case $1 in
        # These mostly wait for the kernel or for timers.
        datapath/* | membership/lib) export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4} ;;
        membership/mesh) export RUST_TEST_THREADS=${RUST_TEST_THREADS:-8} ;;
        scenarios)
            if [[ $tier == long && -z ${FABRIC_PREVIOUS:-} && $# == 1 ]]; then
                FABRIC_PREVIOUS=$(tests/previous.sh) || return
                export FABRIC_PREVIOUS
            fi
            ;;
    esac
    cd "$folder" && "$executable" "${filter[@]}" "${@:2}"
)

run_doc() { cargo test --workspace --locked --doc; }
run_kernels() { tests/kernels/run.sh "${kernel_flags[@]}"; }
run_rustup() { tests/kernels/run.sh --rustup; }
run_sdk() { tests/sdk/run.sh; }
run_arm64() { tests/kernels/run.sh --arm64; }
run_packages_debian13() { tests/packages/debian13.sh; }
run_packages_arm64() { tests/packages/arm64.sh; }
run_packages_image() { tests/packages/image.sh; }
run_packages_rpm() { tests/packages/rpm.sh; }
run_packages_source() { tests/packages/source.sh; }
run_ansible() { tests/ansible/namespaces.sh; }
run_bgp_traffic() { tests/bgp/run.sh; }
run_vlan_traffic() { tests/vlan/run.sh; }
run_vlan_demo() { deploy/lab.sh --id "t$$-vlan" vlan; }
run_segment_demo() { deploy/lab.sh --id "t$$-segment" segment; }
run_segment_soak() { PYTHONPATH=tests python3 -B -m soak --learn --seconds 180; }
run_fleet() { FABRIC_PEERS=2000 run_suite membership/lib mesh::watchdog; }
run_sites() { tests/sites/run.sh; }
run_incus() { tests/incus/run.sh; }
run_guide() { tests/guide.sh; }
run_reference() { tests/reference.py; }
run_console() { tests/console.sh; }
run_soak() { PYTHONPATH=tests python3 -B -m soak; }
run_openapi() { tests/openapi/run.sh; }
run_libvirt() { tests/libvirt/run.sh; }
run_runtimes() { tests/runtimes/run.sh; }
run_nics() { tests/nics/run.sh; }
run_guests() { tests/ansible/guests.sh; }
run_bgp_demo() { deploy/lab.sh --id "t$$-bgp" bgp; }
run_recovery_soak() { PYTHONPATH=tests python3 -B -m soak --recover --event edit_policies --seconds 60; }
run_bgp_soak() { PYTHONPATH=tests python3 -B -m soak --bgp --seconds 300; }
run_openstack_demo() { deploy/lab.sh --id "t$$-cloud" openstack; }
run_openstack_driver() { tests/openstack/run.sh; }
run_openstack_nova() { tests/openstack/run.sh --nova; }
run_openstack_scenarios() { tests/openstack/tempest.sh --scenarios "${filter[@]}"; }
run_openstack_tempest() { tests/openstack/tempest.sh; }
run_openstack_ansible() { tests/ansible/neutron.sh; }
run_kubernetes_demo() { deploy/lab.sh --id "t$$-kube" kubernetes; }
run_kubernetes_cluster() { tests/kubernetes/run.sh; }
run_kubernetes_reference() { FABRIC_KUBERNETES=reference tests/kubernetes/run.sh -k Comparison; }
run_kubernetes_chart() { FABRIC_KUBERNETES=chart tests/kubernetes/run.sh -p 'chart_*.py'; }
run_kubernetes_hosts() { FABRIC_CGROUP2=1 FABRIC_KUBERNETES=hosts tests/kubernetes/run.sh -p chart_install.py; }
run_kubernetes_migration() { FABRIC_KUBERNETES=reference tests/kubernetes/run.sh -p migration.py; }
run_kubernetes_ansible() { tests/ansible/kubernetes.sh; }
run_recovery_ansible() { tests/ansible/recovery.sh; }

# The fuzz targets are a workspace of their own, which nothing else compiles.
run_fuzz() {
    cp Cargo.lock tests/fuzz/
    cargo check --manifest-path tests/fuzz/Cargo.toml
}

run_demo() {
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
