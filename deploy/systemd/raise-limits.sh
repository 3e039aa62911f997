#!/bin/sh
# Applies Fabric's sysctl.d file without a reboot. Unlike `sysctl --load`, it never lowers a value.
set -eu

# As in sysctl.d(5), a file of the same name in /etc replaces it.
settings=/etc/sysctl.d/00-fabric.conf
[ -e $settings ] || settings=/usr/lib/sysctl.d/00-fabric.conf

grep '^net\..*gc_thresh' $settings | tr .= '/ ' | while read -r key value; do
    # The keys exist only in the initial network namespace, and IPv6 may be disabled.
    if [ -w "/proc/sys/$key" ] && [ "$(cat "/proc/sys/$key")" -lt "$value" ]; then
        echo "$value" >"/proc/sys/$key"
    fi
done
