#!/usr/bin/env bash
# Builds fabric-node and fabricctl of the previous release for the upgrade scenarios, and prints their folder.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=deploy/lab/say.sh
source "$repo/deploy/lab/say.sh"
# shellcheck source=deploy/lab/toolchain.sh
source "$repo/deploy/lab/toolchain.sh"

readonly PREVIOUS=d4f92bcd0c3f5ce554014e517b2f0f1ac5391e68

main() {
    local target=${CARGO_TARGET_DIR:-$repo/target} folder
    folder=$target/previous
    if [[ $(cat "$folder/commit" 2>/dev/null) != "$PREVIOUS" ]]; then
        git -C "$repo" cat-file -e "$PREVIOUS^{commit}" 2>/dev/null ||
            die "commit $PREVIOUS is not here: fetch the whole history with: git fetch --unshallow"
        rm -rf "$folder"
        mkdir -p "$folder/source" "$folder/target/release"
        # Its files are of now: cargo would else take what is copied below for what they make.
        git -C "$repo" archive "$PREVIOUS" | tar -x -m -C "$folder/source"
        # What both need is built once.
        for part in deps build .fingerprint; do
            [[ ! -d $target/release/$part ]] || cp -a "$target/release/$part" "$folder/target/release/"
        done
        use_toolchain
        say "building fabric-node and fabricctl of $PREVIOUS"
        CARGO_TARGET_DIR=$folder/target cargo build --manifest-path "$folder/source/Cargo.toml" --release --locked \
            -p fabric-node >&2
        printf '%s\n' "$PREVIOUS" >"$folder/commit"
    fi
    printf '%s\n' "$folder/target/release"
}

main "$@"
