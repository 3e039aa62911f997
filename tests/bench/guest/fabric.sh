# shellcheck shell=bash
# Fabric with default settings, for init.sh. ovn.sh builds the same network.
# shellcheck disable=SC2154 # set by init.sh

# make_fabric [CONFIGURATION-LINE…]
make_fabric() {
    local n
    make_hosts
    for n in 1 2; do
        mkdir "/run/h$n/bpf"
        mount -t bpf bpf "/run/h$n/bpf"
        printf '%s\n' '[node]' "name = 'h$n'" "data = '/run/h$n/data'" '[mesh]' "listen = '192.0.2.$n'" '[api]' \
            "socket = '/run/h$n/api.sock'" "https = '192.0.2.$n'" '[datapath]' "bpffs = '/run/h$n/bpf'" "$@" >"/run/h$n/config.toml"
    done
    node h1 init
    node h1 run &
    ctl h1 status --wait
    node h2 join "$(ctl h1 token create)"
    node h2 run &
    ctl h2 status --wait
    ctl h1 apply --wait -f /bench/domain.yaml
    for n in 1 2; do
        ctl "h$n" endpoint attach "bench/w$n" --netns "w$n"
    done
    bpftool prog show | awk '/xlated/ && !/ jited [1-9]/ { exit 1 }' || die "an eBPF program is not JIT-compiled"
}

# node HOST COMMAND…
node() { in_namespace "$1" fabric-node "${@:2}" --config "/run/$1/config.toml" &>>"/run/$1/node.log"; }

# ctl HOST COMMAND…
ctl() { fabricctl --api "unix:/run/$1/api.sock" "${@:2}"; }

fabric_balancer() {
    ctl h1 apply --wait -f - <<YAML
kind: LoadBalancer
domain: bench
name: service
spec: { addresses: [$VIRTUAL], ports: [{ port: 5011 }, { protocol: udp, port: 5012 }, { port: 5013 }],
        backends: { addresses: [$SERVER] } }
YAML
}

fabric_nat() {
    ctl h1 apply --wait -f - <<YAML
kind: Gateway
domain: bench
name: out
spec: { router: core, mode: nat, nodes: [h2], interface: ext0, nextHops: [$OUTSIDE], snatAddresses: [$SNAT] }
YAML
}

fabric_disturbances() { ctl h1 drops && ctl h2 drops; }
