#!/bin/sh
# Runs runc with the machine-wide settings read-only in every container. A privileged one could otherwise write them.
set -eu

previous=
for argument; do
    if [ "$previous" = --bundle ]; then
        jq '.linux.readonlyPaths //= ["/proc/sys/kernel", "/proc/sys/vm", "/proc/sys/fs", "/proc/sysrq-trigger", "/sys/kernel",
            "/sys/module"]' "$argument/config.json" >"$argument/isolated.json"
        mv "$argument/isolated.json" "$argument/config.json"
    fi
    previous=$argument
done
exec runc "$@"
