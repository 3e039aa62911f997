#!/usr/bin/env bash
# Measures what the fabric costs, in turns in one run on one underlay. Times on shared machines wobble: compare the
# ratios, not the numbers of two runs.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"
# shellcheck source=deploy/lab/vm.sh
source "$repo/deploy/lab/vm.sh"
for part in ways traffic clients offload kernel tools functions changes scale report overview datapath state goals workloads apply services translation busy chains observe policy segment encryption fleet instructions openstack bgp kubernetes tenants; do
    # shellcheck source=/dev/null
    source "$repo/tests/bench/$part.sh"
done

rounds=5 seconds=3

usage() {
    cat <<'USAGE'
usage: tests/bench.sh [--rounds 5] [--seconds 3] [--json FILE]
       tests/bench.sh datapath [OPTION…]     what the datapath is to cost, and whether it does; see datapath --help
       tests/bench.sh instructions [OPTION…] instructions per operation, beside OVN's; see instructions --help
       tests/bench.sh state [OPTION…]        the same of replicated state and membership; see state --help
       tests/bench.sh workloads [OPTION…]    migration, failover, DHCP, DNS, CNI, large applies; see workloads --help
       tests/bench.sh services [OPTION…]     gateways, NAT and load balancers; see services --help
       tests/bench.sh busy [OPTION…]         200,000 flows, 10,000 clients, and nginx under wrk; see busy --help
       tests/bench.sh functions [OPTION…]    functions and appliances in chains; see functions --help
       tests/bench.sh observe [OPTION…]      traces and the flow log; see observe --help
       tests/bench.sh policy [OPTION…]       50,000 rules in one domain; see policy --help
       tests/bench.sh segment [OPTION…]      the traffic history, proposals and rules by DNS name; see segment --help
       tests/bench.sh encryption [OPTION…]   an encrypted domain against WireGuard, bare and with VXLAN; see encryption --help
       tests/bench.sh fleet [OPTION…]        many tenants, many hosts, and etcd as the store; see fleet --help
       tests/bench.sh openstack [OPTION…]    the Neutron driver with large projects; see openstack --help
       tests/bench.sh bgp [OPTION…]          BGP gateways and EVPN against FRR; see bgp --help
       tests/bench.sh tenants [OPTION…]      container starts and edits beside a large tenant; see tenants --help
       tests/bench.sh kubernetes [OPTION…]   changes and large clusters through fabric-kube; see kubernetes --help
Prints medians and ratios of a raw veth, the kernel's bridge and vxlan device, and the fabric: one TCP flow (iperf3), TCP
and UDP request-response (sockperf), 64-byte UDP packets received (sockperf). All are rates: more is better.
Environment: FABRIC_BIN=DIR uses built binaries.
USAGE
}

# shellcheck disable=SC2034 # for the files of bench/
id=bench$$
samples=$(mktemp)

clean_up() {
    stop_servers
    unmake_ways
    rm -rf "$samples" "$samples".*
}

need_numbers() {
    [[ $rounds =~ ^[1-9][0-9]*$ && $seconds =~ ^[1-9][0-9]*$ ]] || usage_error "rounds and seconds are numbers from 1"
}

# keep_report FILE|'': the JSON goes there if that is asked for.
keep_report() {
    [[ -z $1 ]] || mv "$samples.json" "$1"
}

main() {
    case ${1:-} in
        datapath) shift && datapath "$@" ;;
        instructions) shift && instructions "$@" ;;
        state) shift && state "$@" ;;
        workloads) shift && workloads "$@" ;;
        services) shift && services "$@" ;;
        busy) shift && busy_hosts "$@" ;;
        functions) shift && chains "$@" ;;
        observe) shift && observe "$@" ;;
        policy) shift && policy "$@" ;;
        segment) shift && segment "$@" ;;
        encryption) shift && encryption "$@" ;;
        fleet) shift && fleet "$@" ;;
        openstack) shift && openstack "$@" ;;
        bgp) shift && bgp "$@" ;;
        tenants) shift && tenants "$@" ;;
        kubernetes) shift && kubernetes "$@" ;;
        *) overview "$@" ;;
    esac
}

main "$@"
