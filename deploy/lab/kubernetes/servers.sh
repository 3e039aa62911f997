# shellcheck shell=bash
# Starts and stops the control plane and the nodes. Each server has a directory $kube/NAME with its log and pid.
# shellcheck disable=SC2154 # kube and kube_tools are set by kubernetes.sh, repo and lab_id by lab.sh

# The machine-wide settings that kubelet, kube-proxy and the chart write unless they are isolated.
readonly -a KUBELET_SYSCTLS=(vm.{overcommit_memory,panic_on_oom} kernel.{panic,panic_on_oops} kernel.keys.root_max{keys,bytes}
    net.netfilter.nf_conntrack_{max,buckets} net.ipv{4,6}.neigh.default.gc_thresh{2,3})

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
    local -a client=(--kubeconfig "$kube/admin.conf" --leader-elect=false --secure-port 0 --kube-api-qps 200 --kube-api-burst 400)
    write_kube_credentials
    start_kube_server etcd fab1 /usr/bin/etcd --data-dir "$kube/etcd/data" --heartbeat-interval 500 --election-timeout 2500 \
        --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
    start_api_server
    start_kube_server controller-manager fab1 kube-controller-manager "${client[@]}" --root-ca-file "$kube/ca.crt" \
        --service-account-private-key-file "$kube/accounts.key" --flex-volume-plugin-dir "$kube/controller-manager/plugins"
    start_kube_server scheduler fab1 kube-scheduler "${client[@]}"
}

start_api_server() {
    start_kube_server api-server fab1 kube-apiserver --etcd-servers http://127.0.0.1:2379 \
        --advertise-address "$(host_address fab1)" --service-cluster-ip-range 10.96.0.0/16,fd00:96::/112 \
        --tls-cert-file "$kube/api.crt" --tls-private-key-file "$kube/api.key" \
        --token-auth-file "$kube/tokens.csv" --authorization-mode Node,RBAC --allow-privileged \
        --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$kube/accounts.key" --service-account-signing-key-file "$kube/accounts.key" \
        --kubelet-client-certificate "$kube/api.crt" --kubelet-client-key "$kube/api.key" \
        --kubelet-preferred-address-types InternalIP
    await_kube_server api-server kubernetes_kubectl get --raw /readyz
}

start_kubernetes() {
    local host
    say "starting etcd and the control plane on fab1"
    start_control_plane
    say "starting containerd and kubelet on ${KUBE_NODES[*]}"
    write_kube_image
    sysctl "${KUBELET_SYSCTLS[@]}" >"$kube/sysctls"
    for host in "${KUBE_NODES[@]}"; do start_kube_node "$host"; done
    for host in "${KUBE_NODES[@]}"; do await_kube_server "$host" kubernetes_kubectl get "node/$host"; done
    kubernetes_kubectl label node/fab1 node-role.kubernetes.io/control-plane= >/dev/null
}

# The last step of a start.
await_kube_nodes() {
    local host
    for host in "${KUBE_NODES[@]}"; do
        await_kube_server "$host" kubernetes_kubectl wait --for condition=Ready --timeout 5s "node/$host"
    done
    sysctl "${KUBELET_SYSCTLS[@]}" | diff "$kube/sysctls" - >&2 || die "a node changed these settings of the machine"
    trap - EXIT
}

start_kube_node() {
    local dir=$kube/$1 shared
    shared=$(pod_namespaces "$1")
    mkdir -p "$dir"/{bin,cni,manifests} "$shared" "$(state)/$1/data"
    mount_bpffs "$1"
    containerd_config "$1" >"$dir/containerd.toml"
    kubelet_config "$1" >"$dir/kubelet.yaml"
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

# A machine with both versions has its controllers in version 1.
uses_cgroup2() {
    [[ -e /sys/fs/cgroup/cgroup.controllers || -n ${FABRIC_CGROUP2:-} ]]
}

# Prints the cgroups under which a node gets its own. In version 2, only the root may have both processes and controllers.
parent_cgroups() {
    local controllers path
    if uses_cgroup2; then
        findmnt --types cgroup2 --first-only --noheadings --output TARGET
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
    local dir host
    has_kubernetes || return 0
    for dir in "$(state)"/kubernetes/*/; do
        end_daemon "kubernetes/$(basename "$dir")" KILL
    done
    for host in "${KUBE_NODES[@]}" "${SPARE_KUBE_NODES[@]}"; do remove_kube_node "$host"; done
}

remove_kube_node() {
    local cgroup
    end_daemon "kubernetes/$1" KILL
    while read -r cgroup; do
        within 30 remove_cgroup "$cgroup" || say "warning: the cgroup $cgroup is still in use"
    done < <(cat "$(state)/kubernetes/$1/cgroups" 2>/dev/null)
    ! mountpoint -q "$(pod_namespaces "$1")" || umount --lazy "$(pod_namespaces "$1")"
}

remove_cgroup() {
    [[ ! -e $1 ]] || find "$1" -depth -type d -delete 2>/dev/null
}
