#!/usr/bin/env bash
# Builds the source archive of the last commit without clang, bpf-linker and protoc, and runs the lab's demo. Needs root.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"

need_root "$0"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$repo/deploy/package.sh" --source --fast --out "$work"
cd "$work"
tar -xzf fabric-source.tar.gz --strip-components=1

use_toolchain
mkdir hidden
for tool in clang bpf-linker protoc; do
    ln -s /bin/false "hidden/$tool"
done
quietly log env -u PROTOC PATH="$work/hidden:$PATH" cargo build --locked --target-dir target -p fabric-node -p fabric-kube
FABRIC_BIN=$work/target/debug deploy/lab.sh --id "source-$$" up
deploy/lab.sh --id "source-$$" down
say "passed"
