#!/bin/sh
# The script of udhcpc: configures the leased address, and prints the lease's options.
[ "$1" = bound ] || exit 0
ip address replace "${ip:?}/${mask:?}" dev "${interface:?}"
env
