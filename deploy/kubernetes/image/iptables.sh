#!/bin/sh
# Runs as iptables and ip6tables, with the backend that the host uses.
program=${0##*/}
if grep -qsx filter "/proc/net/${program%tables}_tables_names" &&
    xtables-legacy-multi "$program" --wait 1 -S FORWARD | grep -qvx -e '-P FORWARD ACCEPT'; then
    exec xtables-legacy-multi "$program" "$@"
fi
exec xtables-nft-multi "$program" "$@"
