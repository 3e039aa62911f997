#!/usr/bin/env bash
# Lints the Ansible collection, its tests and the package's maintainer scripts.
set -euo pipefail
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/harness.sh"

"$repo/deploy/setup.sh" --for ansible
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PATH=$venv/bin:$PATH ANSIBLE_HOME=$work

cd "$repo"
shellcheck deploy/debian/{postinst,prerm,postrm}
cd deploy/ansible
MYPYPATH=collections mypy --strict --ignore-missing-imports --cache-dir "$work/mypy" -p ansible_collections.fabric.cluster.plugins
ansible-doc fabric.cluster.{manifest,endpoint,node_facts,neutron_config,frr_config} </dev/null >/dev/null
ansible-lint --nocolor --offline --strict . "$here"/*.yml </dev/null
