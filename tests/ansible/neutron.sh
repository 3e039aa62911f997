#!/usr/bin/env bash
# Runs neutron.yml against a Fabric node (host 1) and a Neutron server (host 2). Needs root and FABRIC_BIN.
# FABRIC_LONG=1 runs it with both ansible-core versions.
set -euo pipefail
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"

# shellcheck disable=SC2016 # oslo.config would expand the dollar sign
readonly SECRET='s3cret$word' PYTHON=/usr/local/neutron/bin/python IDENTITY=/etc/neutron/fabric.pem

prepare() {
    "$repo/deploy/setup.sh" --for ansible --for openstack ${FABRIC_LONG:+--for long}
    build_tarball
    cat >"$work/variables.yml" <<YAML
fabric_config: { api: { https: 192.0.2.1 } }
fabric_neutron_python: $PYTHON
fabric_neutron_config:
  urls: [https://192.0.2.1:7791]
  external_interfaces: { public: ext0 }
  gateway_nodes: [host1]
  metadata_url: http://192.0.2.2:8775
  metadata_address: 198.51.100.254
  metadata_proxy_shared_secret: $SECRET
YAML
}

# A server that was set up for OVN. Its Python environment has the lab's packages.
neutron_server() {
    expect 2 "groupadd -f neutron && mkdir -p /etc/neutron/plugins/ml2 && python3 -m venv --without-pip /usr/local/neutron &&
        echo '$venv'/../openstack/lib/*/site-packages >\$(echo /usr/local/neutron/lib/*/site-packages)/neutron.pth"
    "$here/fake-ssh.sh" 192.0.2.2 'cat >/etc/neutron/neutron.conf' <<'INI'
[DEFAULT]
# service_plugins = example
service_plugins = ovn-router,
    segments
[database]
connection = sqlite:////etc/neutron/s3cret.db
INI
    "$here/fake-ssh.sh" 192.0.2.2 'cat >/etc/neutron/plugins/ml2/ml2_conf.ini' <<'INI'
[ml2]
mechanism_drivers = ovn
type_drivers = geneve,flat
tenant_network_types = geneve
path_mtu = 8980
[fabric]
owner = stale
metadata_proxy_shared_secret = old-s3cret
INI
    expect 2 "$PYTHON -c 'import sqlalchemy; from neutron.db.migration.models import head
head.get_metadata().create_all(sqlalchemy.create_engine(\"sqlite:////etc/neutron/s3cret.db\"))'"
}

neutron() {
    play neutron -e "@$work/variables.yml" "$@"
}

restarts() {
    expect 2 "touch /run/units.log; test \"\$(grep -c '^restart neutron-\(api\|periodic-workers\)\$' /run/units.log)\" = $((2 * $1))"
}

no_secret_printed() {
    ! grep -E 's3cret|PRIVATE KEY' "$work/output" || fail "the output contains a secret"
}

identity_works() {
    expect 2 "'$FABRIC_BIN/fabricctl' --api https://192.0.2.1 --identity $IDENTITY status"
}

refusals() {
    play_fails 'Set fabric_neutron_config.urls' neutron
    play_fails 'No package metadata was found for neutron' neutron -e "@$work/variables.yml" -e fabric_neutron_python=/usr/bin/python3
    expect 2 "sed -i s/segments/metering/ /etc/neutron/neutron.conf"
    play_fails 'metering has no effect' neutron -e "@$work/variables.yml"
    expect 2 "sed -i s/metering/segments/ /etc/neutron/neutron.conf"
    local older=/usr/local/neutron/lib/python3.11/site-packages/neutron-27.0.0.egg-info
    expect 2 "printf 'Name: neutron\nVersion: 27.0.0\n' >$older"
    play_fails 'needs Neutron 29, not 27' neutron -e "@$work/variables.yml"
    expect 2 "rm $older"
}

check_mode() {
    neutron --check --diff -vvv
    printed '-\[ml2\] mechanism_drivers = ovn.*\+\[ml2\] mechanism_drivers = fabric'
    no_secret_printed
    expect 2 "test ! -e $IDENTITY && ! grep -r fabric-router /etc/neutron && ! $PYTHON -c 'import networking_fabric'"
    reports 1 'user list' 'length == 0'
    restarts 0
}

install_twice() {
    neutron --diff -vvv
    no_secret_printed
    expect 2 "$PYTHON '$here/neutron_settings.py' '$SECRET'"
    expect 2 "grep -x '# service_plugins = example' /etc/neutron/neutron.conf"
    expect 2 "test \"\$(stat -c %a:%G $IDENTITY /etc/neutron/plugins/ml2/ml2_conf.ini | uniq)\" = 640:neutron"
    identity_works
    neutron
    unchanged
    restarts 1
}

bad_options() {
    play_fails 'unknown options in \[fabric\]: gateways' neutron -e "@$work/variables.yml" \
        -e '{fabric_neutron_config: {urls: ["https://192.0.2.1"], gateways: [host1]}}'
    play_fails 'no node answers' neutron -e "@$work/variables.yml" -e '{fabric_neutron_config: {urls: ["https://192.0.2.2"]}}'
    neutron
    unchanged
}

renewal() {
    expect 1 'fabricctl user revoke neutron'
    neutron
    identity_works
    neutron -e fabric_neutron_renew_days=90
    reports 1 'user list' 'length == 2'
    restarts 1
}

# A trailing byte changes the wheel's checksum and leaves it valid.
new_driver() {
    expect 1 'echo | tee -a /usr/share/fabric/*.whl'
    neutron
    printed 'Install the wheel\] \** changed'
    restarts 2
}

isolate
inventory 1 "fabric_package=$work/fabric-node.tar.gz"
printf '%s\n' '[neutron]' 'Host2.example.com ansible_host=192.0.2.2 ansible_user=root ansible_python_interpreter=/usr/bin/python3' \
    >>"$work/inventory"
for ansible in "$venv/bin" ${FABRIC_LONG:+/usr/bin}; do
    bare_hosts 1 2
    neutron_server
    play_fails 'Run site.yml first' neutron -e "@$work/variables.yml"
    play site -e "@$work/variables.yml"
    for scenario in refusals check_mode install_twice bad_options renewal new_driver; do
        say "$scenario"
        "$scenario"
    done
done
say "all scenarios passed"
