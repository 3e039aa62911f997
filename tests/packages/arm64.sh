#!/usr/bin/env bash
# Cross-builds the arm64 packages, and runs two daemons from the Debian package in emulated guests.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
env -u FABRIC_BIN "$repo/deploy/package.sh" --arch arm64 --fast --out "$work"
[[ $(dpkg-deb --field "$work/fabric-node.deb" Architecture) == arm64 ]]
[[ $(rpm --dbpath "$work/rpmdb" --query --queryformat '%{ARCH}' --package "$work/fabric-node.rpm") == aarch64 ]]
"$repo/tests/kernels/run.sh" --arm64 --package "$work/fabric-node.deb"
