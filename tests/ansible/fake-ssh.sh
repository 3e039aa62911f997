#!/usr/bin/env bash
# Replaces ssh for the hosts of hosts.sh: fake-ssh.sh [OPTION…] ADDRESS COMMAND
read -r pid <"$FABRIC_TEST_DIR/${*: -2:1}.pid" || exit 255
exec env -i PATH=/usr/sbin:/usr/bin HOME=/run nsenter --target "$pid" --net --mount sh -c "${*: -1}"
