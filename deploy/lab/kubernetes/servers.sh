# shellcheck shell=bash
# Starts and stops the control plane and the nodes. Each server has a directory $kube/NAME with its log and pid.
# shellcheck disable=SC2154 # kube and kube_tools are set by kubernetes.sh, repo and lab_id by lab.sh

# The machine-wide settings that kubelet and kube-proxy write unless they are isolated.
readonly -a KUBELET_SYSCTLS=(vm.{overcommit_memory,panic_on_oom} kernel.{panic,panic_on_oops} kernel.keys.root_max{keys,bytes}
    net.netfilter.nf_conntrack_{max,buckets})

# start_kube_server NAME HOST COMMAND…: without the caller's environment, which may name a proxy or another cluster.
start_kube_server() {
    mkdir -p "$kube/$1"
    setsid env -i PATH="/usr/sbin:/usr/bin:/sbin:/bin:$kube_tools/bin" FABRIC_LOG="${FABRIC_LOG:-info}" \
        nsenter --net="/run/netns/$(namespace "$2")" "${@:3}" </dev/null >>"$kube/$1/log" 2>&1 9>&- &
    process "$!" >"$kube/$1/pid" || true
    disown
}

# await_kube_server NAME COMMAND…: waits until the command succeeds.
await_kube_server() {
    local end=$((SECONDS + 180))
    until "${@:2}" &>/dev/null; do
        if gone "kubernetes/$1" || ((SECONDS >= end)); then
            tail -n 20 "$kube/$1/log" >&2
            die "$1 did not become ready; its log is $kube/$1/log"
        fi
        sleep 1
    done
}

start_control_plane() {
    local account
    local -a client=(--kubeconfig "$kube/admin.conf" --leader-elect=false --secure-port 0 --kube-api-qps 200 --kube-api-burst 400)
    write_kube_credentials
    start_kube_server etcd fab1 /usr/bin/etcd --data-dir "$kube/etcd/data" --heartbeat-interval 500 --election-timeout 2500 \
        --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
    start_api_server
    start_kube_server controller-manager fab1 kube-controller-manager "${client[@]}" --root-ca-file "$kube/ca.crt" \
        --service-account-private-key-file "$kube/accounts.key" --flex-volume-plugin-dir "$kube/controller-manager/plugins"
    start_kube_server scheduler fab1 kube-scheduler "${client[@]}"
    kubernetes_kubectl apply -f "$repo/deploy/kubernetes/rbac.yaml" >/dev/null
    for account in fabric-kube fabric-cni; do
        await_kube_server controller-manager write_account_kubeconfig "$account"
    done
}

start_api_server() {
    start_kube_server api-server fab1 kube-apiserver --etcd-servers http://127.0.0.1:2379 \
        --advertise-address "$(host_address fab1)" --service-cluster-ip-range 10.96.0.0/16,fd00:96::/112 \
        --tls-cert-file "$kube/api.crt" --tls-private-key-file "$kube/api.key" \
        --token-auth-file "$kube/tokens.csv" --authorization-mode Node,RBAC \
        --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$kube/accounts.key" --service-account-signing-key-file "$kube/accounts.key" \
        --kubelet-client-certificate "$kube/api.crt" --kubelet-client-key "$kube/api.key" \
        --kubelet-preferred-address-types InternalIP
    await_kube_server api-server kubernetes_kubectl get --raw /readyz
}

start_kube_nodes() {
    local host
    write_kube_image
    sysctl "${KUBELET_SYSCTLS[@]}" >"$kube/sysctls"
    for host in "${KUBE_NODES[@]}"; do
        is_reference || kubernetes_start "$host"
        start_kube_node "$host"
    done
    for host in "${KUBE_NODES[@]}"; do
        await_kube_server "$host" kubernetes_kubectl wait --for condition=Ready --timeout 5s "node/$host"
    done
    sysctl "${KUBELET_SYSCTLS[@]}" | diff "$kube/sysctls" - >&2 || die "kubelet changed these settings of the machine"
    for host in "${KUBE_NODES[@]}"; do
        is_reference || await_kube_server "controller-$host" in_workload "$host" ip link show fabhost
    done
}

start_kube_node() {
    local dir=$kube/$1 shared
    shared=$(pod_namespaces "$1")
    mkdir -p "$dir"/{cni,manifests} "$shared"
    if is_reference; then reference_cni_config "$1"; else cni_config "$1"; fi >"$dir/cni/fabric.conflist"
    containerd_config "$1" >"$dir/containerd.toml"
    kubelet_config "$1" >"$dir/kubelet.yaml"
    in_workload "$1" sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    # The daemon opens the pods' namespaces by path, so their mounts must propagate out of the node's mount namespace.
    mount --bind --make-private "$shared" "$shared"
    mount --make-shared "$shared"
    make_node_cgroups "$1"
    start_kubelet "$1"
}

start_kubelet() {
    start_kube_server "$1" "$1" "$repo/deploy/lab/kubernetes/node.sh" "$kube/$1" "$(pod_namespaces "$1")" \
        "$(host_address "$1"),$(host_address6 "$1")"
}

# Prints the cgroups under which a node gets its own. In version 2, only the root may have both processes and controllers.
parent_cgroups() {
    local controllers path
    if [[ -e /sys/fs/cgroup/cgroup.controllers ]]; then
        echo /sys/fs/cgroup
        return
    fi
    while IFS=: read -r _ controllers path; do
        [[ -z $controllers ]] || echo "/sys/fs/cgroup/${controllers#name=}${path%/}"
    done </proc/self/cgroup
}

make_node_cgroups() {
    local parent cgroup file
    for parent in $(parent_cgroups); do
        cgroup=$parent/fabric-lab-$lab_id-$1
        mkdir "$cgroup"
        echo "$cgroup" >>"$kube/$1/cgroups"
        for file in cpuset.{cpus,mems}; do
            [[ ! -e $parent/$file ]] || cat "$parent/$file" >"$cgroup/$file"
        done
    done
}

# A node's containers end with its PID namespace.
remove_kubernetes() {
    local dir host cgroup
    has_kubernetes || return 0
    for dir in "$(state)"/kubernetes/*/; do
        end_daemon "kubernetes/$(basename "$dir")" KILL
    done
    for host in "${KUBE_NODES[@]}"; do
        while read -r cgroup; do
            within 30 remove_cgroup "$cgroup" || say "warning: the cgroup $cgroup is still in use"
        done < <(cat "$(state)/kubernetes/$host/cgroups" 2>/dev/null)
        ! mountpoint -q "$(pod_namespaces "$host")" || umount --lazy "$(pod_namespaces "$host")"
    done
}

remove_cgroup() {
    [[ ! -e $1 ]] || find "$1" -depth -type d -delete 2>/dev/null
}
