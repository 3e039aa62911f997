#!/usr/bin/env bash
# Tests BGP gateways and EVPN against FRR, in a lab of its own. Needs root.
# usage: run.sh [UNITTEST-ARGUMENT…], such as -k drain. With FABRIC_LAB=ID it uses that running lab instead.
# FABRIC_LONG=1 adds the slow tests and, without arguments, repeats the gateway tests with BIRD on the hosts.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
lab() { "$here/../../deploy/lab.sh" --id "$FABRIC_LAB" "$@"; }
run_tests() { python3 -B "$here/../run/unittests.py" "$here" "$@"; }

# in_new_lab DAEMON UNITTEST-ARGUMENT…
in_new_lab() {
    export FABRIC_LAB=t$$-$1 FABRIC_TMPFS=1
    lab bgp up --daemon "$1"
    trap 'lab down' EXIT
    run_tests "${@:2}" || status=$?
    trap - EXIT
    lab down
}

if [[ -n ${FABRIC_LAB:-} ]]; then
    run_tests "$@"
    exit
fi
status=0
in_new_lab frr "$@"
if [[ -n ${FABRIC_LONG:-} ]] && (($# == 0)); then
    in_new_lab bird --pattern 'test_gateway*.py'
fi
exit "$status"
