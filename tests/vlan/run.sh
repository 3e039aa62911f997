#!/usr/bin/env bash
# Tests provider networks, gateways on VLANs and trunks, in a lab of its own. Needs root.
# usage: run.sh [UNITTEST-ARGUMENT…], such as -k dhcp. With FABRIC_LAB=ID it uses that lab of `lab.sh vlan up` instead.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
lab() { "$here/../../deploy/lab.sh" --id "$FABRIC_LAB" "$@"; }

if [[ -z ${FABRIC_LAB:-} ]]; then
    export FABRIC_LAB=t$$-vlan FABRIC_TMPFS=1
    lab vlan up
    trap 'lab down' EXIT
fi
FABRIC_API_HOST=fab1 python3 -B "$here/../run/unittests.py" "$here" "$@"
