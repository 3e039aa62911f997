#!/usr/bin/env bash
# usage: names.sh BINARIES SOCKET
# Lists the flags, configuration keys and metrics of a build whose daemon listens on SOCKET.
set -euo pipefail

flags() {
    local help word
    help=$("$@" -h)
    echo "$*:$(sed -nE 's/^ {2,6}((-[A-Za-z]), )?(--[a-z0-9-]+).*/ \2 \3/p' <<<"$help" | tr -d '\n')" |
        awk -F : '{ n = split($2, flag, " "); for (i = 1; i <= n; i++) print $1, flag[i] }'
    while read -r word; do
        [[ $word == help ]] || flags "$@" "$word"
    done < <(sed -nE '/^Commands:/,/^$/s/^  ([a-z-]+).*/\1/p' <<<"$help")
}

PATH=$1:$PATH
flags fabricctl
flags fabric-node
fabric-node config | awk '/^\[/ { section = $1 } /^#[a-z0-9_]+ =/ { print section, substr($1, 2) }'
curl -fsS --unix-socket "$2" http://localhost/metrics | sed -n 's/^# TYPE /metric /p'
