#!/usr/bin/env bash
# Tests fabric-kube with a real API server, kubelets and containerd, in a lab of its own. Needs root.
# usage: run.sh [UNITTEST-ARGUMENT…], such as -k node_port. With FABRIC_LAB=ID it uses that running lab instead.
# With FABRIC_KUBERNETES=reference, the lab has kube-proxy in place of Fabric.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
lab() { "$here/../../deploy/lab.sh" --id "$FABRIC_LAB" "$@"; }

if [[ -z ${FABRIC_LAB:-} ]]; then
    export FABRIC_LAB=t$$-kube FABRIC_TMPFS=1
    lab kubernetes "${FABRIC_KUBERNETES:-up}"
    trap 'lab down' EXIT
fi
python3 -B "$here/../run/unittests.py" "$here" "$@"
