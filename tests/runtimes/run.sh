#!/usr/bin/env bash
# Tests the container plugins with real runtimes: netavark, Podman 5 and containerd. Needs root and FABRIC_BIN.
# Containers run on fab1. The workload shop/client is on fab2, and checks their addresses and names.
set -euo pipefail
# shellcheck source=tests/ansible/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../ansible/harness.sh"
# shellcheck source=deploy/lab/state.sh
source "$repo/deploy/lab/state.sh"
# shellcheck source=deploy/lab/net.sh
source "$repo/deploy/lab/net.sh"

readonly TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/runtimes PLUGIN=/usr/libexec/netavark/fabric
readonly RESOLVER=10.1.0.1 CLIENT=10.1.0.12 FIXED=10.1.0.77 MAC=02:00:00:00:00:77
lab_id=lab

prepare() {
    "$repo/deploy/setup.sh" --for runtimes
}

# The runtimes and plugins use their default paths, which are private to this mount namespace.
mount_host() {
    local directory
    for directory in etc opt usr var; do
        mkdir "$work/$directory" "$work/$directory.work"
        mount -t overlay overlay -o "lowerdir=/$directory,upperdir=$work/$directory,workdir=$work/$directory.work" "/$directory"
    done
    for directory in /run /dev/shm /etc/{cni/net.d,containers,containerd} /var/lib/{cni,containers,containerd} /opt/cni/bin; do
        mount --mkdir -t tmpfs tmpfs "$directory"
    done
    mkdir -p "${PLUGIN%/*}" /usr/lib/cni
    ln -sf "$(realpath "$FABRIC_BIN/fabric-netavark")" "$PLUGIN"
    ln -sf "$(realpath "$FABRIC_BIN/fabric-cni")" /usr/lib/cni/
    ln -s /usr/lib/cni/fabric-cni /opt/cni/bin/
    install -D -t "$work/rootfs" /bin/busybox
}

set_up() {
    quietly "$work/output" "$repo/deploy/lab.sh" up --hosts 2 --empty
    ln -s "$(state)/fab1" /run/fabric
    fabricctl fab1 apply --wait -f - >/dev/null <<YAML
{ kind: Domain, name: shop, spec: { defaultPolicy: allow } }
---
{ kind: Network, domain: shop, name: front, spec: { subnets: [10.1.0.0/24, "fd00:1::/64"], dns: { enabled: true } } }
---
{ kind: Endpoint, domain: shop, name: client, spec: { network: front, addresses: [$CLIENT] } }
YAML
    quietly "$work/output" "$repo/deploy/lab.sh" attach fab2 shop/client
    cat >/etc/containers/containers.conf <<TOML
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "$TOOLS/bin/runc"
conmon_path = ["$TOOLS/bin/conmon"]
helper_binaries_dir = ["$TOOLS/lib/podman"]
[network]
network_config_dir = "/etc/containers/networks"
TOML
}

# Everything else ends with the namespaces, but a container's cgroup would stay on the machine.
clean_up() {
    local status=$? root id
    ((status == 0)) || tail -n 15 "$(state)"/fab?/log >&2 || true
    for root in /run/runc /run/containerd/runc/default; do
        [[ -d $root ]] || continue
        for id in $(runc --root "$root" list --quiet); do runc --root "$root" delete --force "$id"; done
    done
}

# succeeds COMMAND…: keeps its output for `printed`.
succeeds() {
    "$@" &>"$work/output" || fail "failed: $*"
}

# refused PATTERN COMMAND…
refused() {
    ! "${@:2}" &>"$work/output" || fail "should have failed: ${*:2}"
    printed "$1"
}

soon() {
    within 20 "$@" &>"$work/output" || fail "not true within 20 s: $*"
}

# containers HOST JQ-CONDITION: tests the list of the containers' endpoints.
containers() {
    fabricctl "$1" get endpoints -d shop -o json | jq -e "map(select(.spec.container)) | debug | $2"
}

# resolves NAME [ADDRESS…]: the name has exactly these IPv4 addresses.
resolves() {
    local answer
    answer=$(in_workload shop-client dig +short +tries=1 "@$RESOLVER" "$1.shop.internal") || return
    echo "$answer"
    [[ $(sort <<<"$answer") == "$(printf '%s\n' "${@:2}" | sort)" ]]
}

reachable() {
    soon in_workload shop-client ping -n -c 1 -W 1 "$1"
}

# netavark setup|teardown [JQ-FILTER]: for the namespace "box", with Podman's request edited by the filter.
netavark() {
    jq "{ container_id: \"0123456789abcdef\", container_name: \"db\", network_info: { shop: . }, networks: { shop: {
        interface_name: \"eth0\", aliases: [\"postgres\"], static_ips: [\"$FIXED\"], static_mac: \"$MAC\" } } } | ${2:-.}" \
        "$work/network" | PATH=$TOOLS/lib/podman:$TOOLS/bin:$PATH in_workload fab1 timeout 60 netavark \
        --config /run/netavark --plugin-directory "${PLUGIN%/*}" "$1" /run/netns/box
}

netavark_setup_and_teardown() {
    "$PLUGIN" create >"$work/network" <<<'{ "name": "shop", "id": "0123456789ab", "driver": "fabric", "internal": false,
        "ipv6_enabled": false, "dns_enabled": false, "options": { "domain": "shop", "network": "front" } }'
    ip netns add box
    succeeds netavark setup \
        '.port_mappings = [{ container_port: 80, host_ip: "", host_port: 8080, protocol: "tcp", range: 1 }]'
    printed "\"dns_search_domains\":\[\"shop.internal\"\].*\"$RESOLVER\".*$MAC.*$FIXED/24"
    reachable "$FIXED"
    soon resolves db "$FIXED"
    soon resolves postgres "$FIXED"
    succeeds netavark teardown
    succeeds containers fab1 'length == 0'
    refused 'does not exist' ip -n box link show eth0
    succeeds netavark teardown
}

netavark_missed_teardown() {
    succeeds netavark setup
    soon containers fab2 'length == 1'
    ip netns delete box
}

podman() {
    CONTAINERS_CONF=/etc/containers/containers.conf STORAGE_DRIVER=vfs PODMAN_IGNORE_CGROUPSV1_WARNING=1 \
        in_workload fab1 timeout 60 "$TOOLS/bin/podman" "$@"
}

# podman_run SHELL-COMMAND OPTION…
podman_run() {
    podman run --rm --cgroups no-conmon --cgroup-parent / --ulimit host --cap-add NET_RAW --stop-timeout 0 "${@:2}" \
        --rootfs "$work/rootfs" /busybox sh -ec "$1"
}

podman_address() {
    podman inspect "$1" --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'
}

podman_networks() {
    local -a create=(podman network create --driver fabric -o domain=shop)
    refused 'option network is missing' "${create[@]}" bad
    refused 'colour' "${create[@]}" -o network=front -o colour=red bad
    refused 'subnet' "${create[@]}" -o network=front --subnet 10.9.0.0/24 bad
    succeeds "${create[@]}" -o network=front -o label.app=web shop
    succeeds "${create[@]}" -o network=front -o "api=unix:$(state)/fab2/api.sock" on-fab2
    succeeds "${create[@]}" -o network=missing typo
}

podman_refusals() {
    refused '[Nn]etwork.*missing' podman_run true --network typo
    # The mapping may be meant for another network of the container.
    succeeds podman_run true --network shop --publish 8080:80
    printed 'warning: port mappings do not apply'
    refused "$CLIENT" podman_run true --network shop --ip "$CLIENT"
    refused '10\.9\.0\.1' podman_run true --network shop --ip 10.9.0.1
}

podman_traffic() {
    succeeds podman_run 'ip address show eth0; ping -4 -c 1 -w 20 client; ping -6 -c 1 -w 20 client' --network shop
    printed 'inet 10\.1\.0\.[0-9]+/24.*inet6 fd00:1::'
    succeeds containers fab1 'length == 0'
}

podman_names() {
    succeeds podman_run 'sleep 600' --detach --network shop --name db --network-alias pool --ip "$FIXED" --mac-address "$MAC"
    succeeds containers fab1 ".[0].spec | .labels.app == \"web\" and .mac == \"$MAC\""
    succeeds podman_run 'sleep 600' --detach --network on-fab2 --name replica --network-alias pool
    soon resolves db "$FIXED"
    soon resolves pool "$FIXED" "$(podman_address replica)"
    succeeds podman exec replica /busybox ping -4 -c 1 -w 20 db
    succeeds podman rm --force replica
    soon resolves pool "$FIXED"
    succeeds podman rm --force db
    soon resolves db
}

podman_reconnect() {
    succeeds podman_run 'sleep 600' --detach --network shop --name db
    succeeds podman network disconnect shop db
    succeeds containers fab1 'length == 0'
    succeeds podman network connect --ip "$FIXED" shop db
    reachable "$FIXED"
    succeeds podman restart db
    reachable "$FIXED"
    succeeds podman rm --force db
}

# The container, its monitor and its namespace vanish while the host is off.
podman_power_cut() {
    local monitor process netns
    succeeds podman_run 'sleep 600' --detach --network shop --name db --ip "$FIXED"
    read -r monitor process netns < <(podman inspect db --format '{{.State.ConmonPid}} {{.State.Pid}} {{.NetworkSettings.SandboxKey}}')
    succeeds "$repo/deploy/lab.sh" off fab1
    kill -KILL "$monitor" "$process"
    ip netns delete "${netns##*/}"
    succeeds "$repo/deploy/lab.sh" start fab1
    soon containers fab1 'length == 0'
    succeeds podman_run "ping -c 1 -w 20 $CLIENT" --network shop --ip "$FIXED"
}

ctr() {
    in_workload fab1 timeout 60 ctr "$@"
}

# ctr_run NAME SHELL-COMMAND --rm|--detach [JQ-FILTER]: with the plugin's configuration edited by the filter.
ctr_run() {
    jq -n "{ cniVersion: \"1.0.0\", name: \"shop\",
        plugins: [{ type: \"fabric-cni\", domain: \"shop\", network: \"front\" } | ${4:-.}] }" >/etc/cni/net.d/shop.conflist
    ctr run --cni "$3" --cgroup "/fabric-${work##*.}-$1" --rootfs "$work/rootfs" "$1" /busybox sh -ec "$2" </dev/null
}

containerd_traffic() {
    printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri"]' >/etc/containerd/config.toml
    in_workload fab1 setsid --fork containerd &>"$work/containerd.log"
    soon ctr version
    succeeds ctr_run web "ip address show eth0; ping -c 1 -w 20 $CLIENT" --rm
    printed 'inet 10\.1\.0\.[0-9]+/24.*inet6 fd00:1::'
    ! grep -qi error "$work/output" || fail "ctr reported an error"
    succeeds containers fab1 'length == 0'
}

containerd_refusals() {
    refused 'missing' ctr_run typo true --rm '.network = "missing"'
    refused 'domain' ctr_run incomplete true --rm 'del(.domain)'
}

# ctr has no flags for capabilities, and never calls DEL for a detached container.
containerd_missed_del() {
    succeeds ctr_run db 'sleep 600' --detach ".runtimeConfig = { ips: [\"$FIXED\"], aliases: [\"postgres\"] }"
    reachable "$FIXED"
    soon resolves postgres "$FIXED"
    succeeds ctr task kill --signal KILL db
    soon resolves postgres
}

isolate
mount_host
trap clean_up EXIT
set_up
passed=0 ignored=0
for scenario in netavark_{setup_and_teardown,missed_teardown} podman_{networks,refusals,traffic,names,reconnect,power_cut} \
    containerd_{traffic,refusals,missed_del}; do
    if [[ $scenario == podman_* && ! -x $TOOLS/bin/podman ]]; then
        say "skipped: $scenario needs Podman 5, which deploy/setup.sh installs only if micromamba is on the path"
        ((++ignored))
        continue
    fi
    say "$scenario"
    "$scenario"
    soon containers fab1 'length == 0'
    soon containers fab2 'length == 0'
    ((++passed))
done
echo "test result: ok. $passed passed; 0 failed; $ignored ignored"
