#!/usr/bin/env bash
# usage: record.sh COMMIT BINARIES
# Records the fixtures of a release in tests/releases/COMMIT, using that release's binaries. Needs root, faketime, etcd and
# wireguard-go.
# The keys in the recorded data directory belong to a throwaway cluster.
set -euo pipefail

[[ -n ${FABRIC_ISOLATED:-} ]] || FABRIC_ISOLATED=1 exec unshare --net --mount --pid --fork --mount-proc "$0" "$@"
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
commit=$1 binaries=$(realpath "$2") out=$here/$1
PATH=$binaries:$PATH

get() { curl -fsS --unix-socket /run/fabric/api.sock "http://localhost$1"; }
released() { git -C "$here" show "$commit:$1"; }
apply() { fabricctl apply --wait -f -; }

mkdir -p "$out"
mount -t tmpfs tmpfs /run
cd /run
ip link set lo up
ip link add eth0 up type veth peer name wire
ip link add port0 type veth peer name guest0
ip link set wire up
ip link set guest0 up
ip address add 192.0.2.1/24 dev eth0
printf '[node]\nname = "host-1"\ndata = "/run/data"\n[datapath]\nbpffs = "/run/bpf"\n' >config.toml
printf '[encryption]\nuserspace = "/usr/bin/wireguard-go"\n[store]\netcd = ["http://127.0.0.1:2379"]\n' >>config.toml
etcd --data-dir etcd &>etcd.log &
timeout 60 sh -c 'until etcdctl endpoint health; do sleep 0.2; done' &>/dev/null

# Backdated so that the node's certificate has already expired: the test behaves the same on every later date.
node=(env "LD_PRELOAD=$(dpkg -L libfaketime | grep libfaketimeMT)" FAKETIME=-2y DONT_FAKE_MONOTONIC=1 fabric-node)
"${node[@]}" init --config config.toml --listen 192.0.2.1
"${node[@]}" run --config config.toml &
daemon=$!
timeout 60 sh -c 'until fabricctl status; do sleep 0.2; done' &>/dev/null

# Every kind in every stored encoding, with edits, a deletion, an attachment and an allocated address.
for example in demo routed fields; do released "deploy/examples/$example.yaml" | apply; done
get /v1/cluster/upgrade | jq -e ".next == null" || fabricctl cluster upgrade --finish
released deploy/examples/fields.yaml |
    sed -E 's/#(mtu|labels|allowedHosts|allowedAddresses|icmpCode):/\1:/; s/#priority: 1000/priority: 7/; s,prefix: 10.0.0.0/8,prefix: 10.0.0.0/9,
        s/#encapsulation: vxlan/encapsulation: geneve/; s/#unknownUnicast: drop/unknownUnicast: flood/' | apply
apply <<<'{kind: Endpoint, domain: red, name: vm, spec: {network: lan}}'
apply <<<'{kind: Endpoint, domain: red, name: vm, spec: {network: lan, labels: {edited: once}}}'
fabricctl endpoint attach red/vm --interface port0
fabricctl delete endpoint db-1 -d blue
apply <"$here/fields.yaml"
fabricctl user create tenant --role viewer --domain red --out tenant.pem

# The tunnel keys of a second epoch.
fabricctl encryption rotate
timeout 60 sh -c 'until fabricctl encryption status -o json | jq -e ".nodes[0].epoch == 2"; do sleep 0.2; done'
fabricctl encryption status -o json | jq -c '.nodes[0] | {epoch, public_key}' >"$out/tunnel-key.json"

# A signed function in a chain, and a container behind it.
signer=$(fabricctl function keygen author.key)
fabricctl function new gate --lang c
fabricctl function build gate
fabricctl function sign gate/gate.fpk --key author.key
cp gate/gate.fpk "$out"
apply <<EOF
{kind: Domain, name: signed, spec: {defaultPolicy: allow, trustedSigners: ["$signer"]}}
---
{kind: Network, domain: signed, name: lan, spec: {subnets: [10.0.0.0/24]}}
---
{kind: Endpoint, domain: signed, name: client, spec: {network: lan, labels: {app: client}}}
EOF
fabricctl function push signed/gate gate/gate.fpk
apply <<<'{kind: Chain, domain: signed, name: guard, spec: {appliesTo: {matchLabels: {app: client}}, direction: egress,
    steps: [{function: gate, config: {port: 8000}}]}}'
ip netns add "release-$commit"
CNI_COMMAND=ADD CNI_CONTAINERID=0123456789abcdef CNI_IFNAME=eth0 CNI_NETNS=/run/netns/release-$commit CNI_ARGS=IP=10.0.0.77 \
    fabric-cni <<<'{"cniVersion": "1.0.0", "name": "signed", "type": "fabric-cni", "domain": "signed", "network": "lan"}'
for plural in $(get /v1/kinds | jq -r '.[].plural'); do
    get "/v1/objects/$plural" | jq -e 'length > 0'
done

# The state of a deletion changes when its tombstone is garbage-collected.
{
    get /v1/kinds | jq -r '"/v1/objects/" + .[].plural'
    get /v1/domains | jq -r '"/v1/domains/" + .[].name + "/history"'
} | while read -r path; do
    get "$path" | jq --arg path "$path" '{($path): .}'
done | jq -cs 'add | del(.. | objects | select(.action == "deleted").state)' >"$out/responses.json"
# Text for people may be reworded, and a free-form object may gain a schema.
get /v1/openapi.json | jq -c '{paths, components} | del(.. | objects |
    (.description, .summary, .operationId | strings), .tags, .propertyNames, (.additionalProperties | select(. == {})))' >"$out/openapi.json"
touch "$out/openapi-errata.txt"
"$here/names.sh" "$binaries" /run/fabric/api.sock >"$out/names.txt"
get /v1/backup >"$out/backup"
kill "$daemon"
wait "$daemon"
tar -cJf "$out/data.tar.xz" data
etcdctl snapshot save etcd.db
xz <etcd.db >"$out/etcd.db.xz"

released datapath/sdk/include/fabric_function.h >fabric_function.h
cp "$here/small.c" .
clang -O2 -g -fdebug-compilation-dir=. -target bpf -c small.c -o "$out/small.o"
