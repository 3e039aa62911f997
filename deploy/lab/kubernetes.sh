# shellcheck shell=bash
# Kubernetes on a lab. fab1 and fab2 are its nodes, and each runs fabric-kube. The control plane runs in fab1's namespace.
# fab3 is no node; it has the workloads k8s-office and k8s-guest. The gateway leads to the namespace "outside".
# shellcheck disable=SC2154 # repo is set by lab.sh

readonly -a KUBE_NODES=(fab1 fab2) SPARE_KUBE_NODES=(fab4 fab5 fab6)

lab_kubernetes() {
    local command=${1:-demo}
    kube=$(state)/kubernetes kube_tools=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/kubernetes
    (($# == 0)) || shift
    case $command in
        demo | up | chart | bare | reference) no_more "kubernetes $command takes no argument" "$@" ;;
        kubectl | helm | add | remove | start | stop | kill | reset)
            has_kubernetes || die "lab '$lab_id' has no Kubernetes; start it with: $(script) kubernetes up"
            ;;
        *) usage_error "kubernetes takes up, chart, bare, reference, kubectl, helm, add, remove, stop, kill, start, reset or nothing, not $command" ;;
    esac
    "kubernetes_$command" "$@"
}

has_kubernetes() {
    [[ -d $(state)/kubernetes ]]
}

is_kube_node() {
    [[ -e $(state)/kubernetes/$1/kubelet.yaml ]]
}

# Sets Fabric up as the playbook does, with daemons and controllers on the hosts.
kubernetes_up() {
    local host account
    prepare_kubernetes make_lab
    make_kube_domain
    start_kubernetes
    kubernetes_kubectl apply -f "$repo/deploy/kubernetes/rbac.yaml" >/dev/null
    for account in fabric-kube fabric-cni; do
        await_kube_server controller-manager write_account_kubeconfig "$account"
    done
    for host in "${KUBE_NODES[@]}"; do
        ln -s "$kube"/bin/fabric-{kube,cni} "$kube_tools"/lib/cni/{loopback,portmap} "$kube/$host/bin/"
        cni_config "$host" >"$kube/$host/cni/fabric.conflist"
        enable_forwarding "$host"
        kubernetes_start "$host"
        await_kube_server "controller-$host" in_workload "$host" ip link show fabhost
    done
    await_kube_nodes
}

# prepare_kubernetes FUNCTION: the function makes a lab, if none is up.
prepare_kubernetes() {
    local host plugins
    ! has_kubernetes || die "lab '$lab_id' already has Kubernetes; remove the lab with: $(script) down"
    [[ -z ${FABRIC_BIN:-} || -x $FABRIC_BIN/fabric-kube && -x $FABRIC_BIN/fabric-cni ]] ||
        die "there is no fabric-kube and fabric-cni in '$FABRIC_BIN'"
    "$repo/deploy/setup.sh" --for kubernetes
    if [[ -e $(state) ]]; then
        [[ $(<"$(state)/underlay") == ipv4 && -d $(state)/fab3 ]] || die "kubernetes needs a lab with three hosts and the underlay ipv4"
        for host in fab1 fab2 fab3; do need_daemon "$host"; done
    else
        "$1" 3 ipv4 ''
        write_list
    fi
    plugins=$(build_kube)
    mkdir "$kube"
    ln -s "$plugins" "$kube/bin"
    for host in fab1 fab2 fab3; do add_host_address6 "$host"; done
}

enable_forwarding() {
    in_workload "$1" sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
}

add_host_address6() {
    in_workload "$1" ip address replace "$(host_address6 "$1")/64" dev eth0 nodad
}

# Prints the folder of fabric-kube and fabric-cni.
build_kube() {
    if [[ -n ${FABRIC_BIN:-} ]]; then
        realpath "$FABRIC_BIN"
        return
    fi
    use_toolchain
    say "building fabric-cni and fabric-kube (the first time some minutes)"
    quietly "$(state)/build.log" cargo_release -p fabric-node --bin fabric-cni || die "the build failed"
    quietly "$(state)/build.log" cargo_release -p fabric-kube || die "the build failed"
    realpath "${CARGO_TARGET_DIR:-$repo/target}/release"
}

make_kube_domain() {
    exists outside || make_outside_segment
    in_workload outside ip address replace 2001:db8:e::1/64 dev br0 nodad
    say "applying deploy/examples/kubernetes.yaml on fab1"
    fabricctl fab1 apply --wait -f "$repo/deploy/examples/kubernetes.yaml" >&2 || die "the cluster's domain was refused"
    attach k8s office fab3
    attach k8s guest fab3
    write_list
}

host_address6() {
    printf '2001:db8::%x' "${1#fab}"
}

# The caller's KUBECONFIG and proxy are not used, because they may lead to a real cluster.
kube_client() {
    KUBECONFIG=$kube/admin.conf KUBECACHEDIR=$kube/cache NO_PROXY='*' no_proxy='*' in_workload fab1 "$kube_tools/bin/$1" "${@:2}"
}

kubernetes_kubectl() {
    kube_client kubectl "$@"
}

kubernetes_helm() (
    unset "${!HELM_@}"
    kube_client helm "$@"
)

need_spare_host() {
    [[ $# == 2 && " ${SPARE_KUBE_NODES[*]} " == *" $2 "* ]] || usage_error "kubernetes $1 takes one of: ${SPARE_KUBE_NODES[*]}"
}

kubernetes_add() {
    need_spare_host add "$@"
    ! is_kube_node "$1" || die "$1 is a node already"
    if ! exists "$1"; then
        write_config "$1"
        make_host "$1"
    fi
    add_host_address6 "$1"
    start_kube_node "$1"
}

kubernetes_remove() {
    need_spare_host remove "$@"
    need_kube_node remove "$@"
    remove_kube_node "$1"
    rm -r --one-file-system "${kube:?}/$1"
    host_off "$1"
    rm -r --one-file-system "$(state)/${1:?}"
}

need_kube_node() {
    is_kube_node "${2:-}" || usage_error "kubernetes $1 takes a node: ${KUBE_NODES[*]}"
    no_more "kubernetes $1 takes one node" "${@:3}"
}

kubernetes_start() {
    need_kube_node start "$@"
    [[ -e $kube/fabric-kube.conf ]] || die "only a lab from 'kubernetes up' has controllers on its hosts"
    gone "kubernetes/controller-$1" || die "the controller of $1 runs already"
    # shellcheck disable=SC2016 # for the inner shell, which gives the controller its node's host name
    start_kube_server "controller-$1" "$1" unshare --uts sh -c 'hostname "$0" && exec "$@"' "$1" \
        "$kube/bin/fabric-kube" --domain k8s --api "unix:$(state)/$1/api.sock" --kubeconfig "$kube/fabric-kube.conf"
}

kubernetes_stop() {
    need_kube_node stop "$@"
    end_daemon "kubernetes/controller-$1" TERM
}

kubernetes_kill() {
    need_kube_node kill "$@"
    end_daemon "kubernetes/controller-$1" KILL
}

# As after a power cut, the node's pods vanish and the CNI plugin is not called. A daemon on the host keeps running.
kubernetes_reset() {
    local cgroup netns
    need_kube_node reset "$@"
    end_daemon "kubernetes/$1" KILL
    while read -r cgroup; do
        within 30 remove_cgroup "$cgroup" || die "the cgroup $cgroup is still in use"
    done <"$kube/$1/cgroups"
    for netns in "$(pod_namespaces "$1")"/*; do
        [[ ! -e $netns ]] || { umount --lazy "$netns" && rm "$netns"; }
    done
    rm -rf "$kube/$1"/{cgroups,containerd/io.containerd.{runtime.*,grpc.v1.cri/{containers,sandboxes}}}
    make_node_cgroups "$1"
    start_kubelet "$1"
}
