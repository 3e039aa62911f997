#!/usr/bin/env bash
# Loads the OCI image with Podman, runs its programs, and reads the Helm chart. Needs root and FABRIC_BIN.
set -euo pipefail
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/harness.sh"

prepare() {
    "$repo/deploy/package.sh" --image --fast --out "$work"
}

isolate
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
podman=(podman --storage-driver vfs --cgroup-manager cgroupfs --events-backend none)
"${podman[@]}" load --quiet --input "$work/fabric-image.tar"
tag=$(tar -xzOf "$work/fabric-chart.tgz" fabric/Chart.yaml | sed -n 's/^appVersion: //p')
root=$("${podman[@]}" image mount "localhost/fabric:$tag")
for program in fabric-node fabricctl fabric-kube nft; do
    chroot "$root" /bin/sh -c "$program --version"
done
say "passed"
