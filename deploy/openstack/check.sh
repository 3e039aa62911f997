#!/usr/bin/env bash
# Checks the driver's types and runs its unit tests. Neither needs Neutron; mypy comes from `deploy/setup.sh --for ansible`.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
tools=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/python/bin
"$tools/mypy" --cache-dir /dev/null
"$tools/python" -B -m unittest discover --start-directory tests --top-level-directory . "$@"
