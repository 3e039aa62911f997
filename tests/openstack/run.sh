#!/usr/bin/env bash
# Tests the Neutron driver with real packets, in a lab of its own. Needs root.
# usage: run.sh [--nova] [UNITTEST-ARGUMENT…], such as -k floating. With FABRIC_LAB=ID it uses that running lab instead.
# --nova runs the tests with real instances instead of those with namespaces.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
lab() { "$here/../../deploy/lab.sh" --id "$FABRIC_LAB" "$@"; }

service=octavia
if [[ ${1:-} == --nova ]]; then
    service=nova
    set -- --pattern 'nova_*.py' "${@:2}"
fi
if [[ -z ${FABRIC_LAB:-} ]]; then
    export FABRIC_LAB=t$$-os
    trap 'lab down' EXIT
    lab openstack up
    lab openstack "$service"
fi
lab openstack exec -- python -B -W ignore "$here/../run/unittests.py" "$here" "$@"
