#!/usr/bin/env bash
# Tests fabric-kube with a real API server, kubelets and containerd, in a lab of its own. Needs root.
# usage: run.sh [UNITTEST-ARGUMENT…], such as -k node_port. With FABRIC_LAB=ID it uses that running lab instead.
# FABRIC_KUBERNETES names another way to start the lab than `up`: chart, reference, or hosts for the chart on the hosts' daemons.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
lab() { "$here/../../deploy/lab.sh" --id "$FABRIC_LAB" "$@"; }

if [[ -z ${FABRIC_LAB:-} ]]; then
    export FABRIC_LAB=t$$-kube FABRIC_TMPFS=1
    trap 'lab down' EXIT
    if [[ ${FABRIC_KUBERNETES:-} == hosts ]]; then
        lab up --empty
        FABRIC_KUBERNETES=chart
    fi
    lab kubernetes "${FABRIC_KUBERNETES:-up}"
fi
python3 -B "$here/../run/unittests.py" "$here" "$@"
