#!/bin/sh
# Runs in a guest of run.sh --package: two daemons form a cluster, and carry a tenant's traffic in clear and encrypted.
set -eux
trap '[ $? = 0 ] || tail -n 40 /run/host?/log' EXIT

# inside NAMESPACE COMMAND…: unlike `ip netns exec`, it does not hide bpffs. Full paths avoid BusyBox's own applets.
inside() (name=$1 && shift && exec /usr/bin/nsenter --net="/run/netns/$name" "$@")
ip() { /bin/ip "$@"; }
node() { inside "$host" fabric-node "$@" --config "/run/$host/config.toml"; }
ctl() { fabricctl --api "unix:/run/$host/api.sock" "$@"; }
fetch() { inside web timeout 60 wget -q -O - "http://$1/data" | cmp - /tmp/data; }

eventually() {
    deadline=$(($(date +%s) + 600))
    until "$@" >/tmp/output 2>&1; do
        [ "$(date +%s)" -lt "$deadline" ] || { cat /tmp/output && return 1; }
        sleep 3
    done
}

start() {
    /usr/bin/nsenter --net="/run/netns/$host" fabric-node run --config "/run/$host/config.toml" >>"/run/$host/log" 2>&1 &
    eventually ctl status --wait
}

mkdir -p /var && ln -sfn /run /var/run
for name in host1 host2 web db; do ip netns add "$name" && ip -n "$name" link set lo up; done
ip link add eth0 netns host1 type veth peer name eth0 netns host2
for number in 1 2; do
    host=host$number
    ip -n "$host" address add "192.0.2.$number/24" dev eth0
    ip -n "$host" link set eth0 up
    mkdir "/run/$host"
    cat >"/run/$host/config.toml" <<TOML
node = { name = "$host", data = "/run/$host/data" }
mesh = { listen = "192.0.2.$number" }
api = { socket = "/run/$host/api.sock" }
TOML
    node check
    if [ "$number" = 1 ]; then node init; else (set +x && node join "$(host=host1 && ctl token create)"); fi
    start
done

ctl apply --wait -f - <<'YAML'
{ kind: Domain, name: red, spec: { defaultPolicy: deny } }
---
{ kind: Network, domain: red, name: lan, spec: { subnets: [10.1.0.0/24, "fd00::/64"], dns: true } }
---
{ kind: Endpoint, domain: red, name: web, spec: { network: lan } }
---
{ kind: Endpoint, domain: red, name: db, spec: { network: lan, addresses: [10.1.0.12, "fd00::12"] } }
---
kind: SecurityPolicy
domain: red
name: http
spec: { appliesTo: {}, egress: [{ action: allow }], ingress: [{ action: allow, protocol: tcp, ports: [80] }] }
YAML
(host=host1 && ctl endpoint attach red/web --netns web)
ctl endpoint attach red/db --netns db
head -c 1000000 /dev/urandom >/tmp/data
inside db httpd -h /tmp
eventually fetch 10.1.0.12
fetch '[fd00::12]'
if inside web ping -c 1 -W 2 10.1.0.12; then exit 1; fi
ctl drops | grep policy
# DNS and traces use ring buffers, whose layout depends on the page size.
inside web nslookup -type=a db 10.1.0.1 | grep -F 10.1.0.12
ctl trace red/web db tcp/80 | grep allowed

kill -KILL $!
wait $! || true
fetch 10.1.0.12
start
echo '{ kind: Domain, name: red, spec: { defaultPolicy: deny, encryption: required } }' | ctl apply --wait -f -
eventually ctl encryption status --wait
fetch 10.1.0.12
