#!/usr/bin/env bash
# Tests Fabric among a site's own MTUs, queues, routes and host software, in a lab of its own. Needs root.
# usage: run.sh [UNITTEST-ARGUMENT…], such as -k mss. With FABRIC_LAB=ID it uses that running lab instead.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
lab() { "$here/../../deploy/lab.sh" --id "$FABRIC_LAB" "$@"; }

if [[ -z ${FABRIC_LAB:-} ]]; then
    export FABRIC_LAB=t$$-site FABRIC_TMPFS=1
    lab up --hosts 3 --underlay routed --empty
    trap 'lab down' EXIT
fi
# For the modules `traffic` and `repair`.
PYTHONPATH=$here/../bgp python3 -B "$here/../run/unittests.py" "$here" "$@"
