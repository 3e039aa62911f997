# shellcheck shell=bash
# Kubernetes on a lab. fab1 and fab2 are its nodes, and each runs fabric-kube. The control plane runs in fab1's namespace.
# fab3 is no node; it has the workloads k8s-office and k8s-guest. The gateway leads to the namespace "outside".
# shellcheck disable=SC2154 # repo is set by lab.sh

readonly -a KUBE_NODES=(fab1 fab2)

lab_kubernetes() {
    local command=${1:-demo}
    kube=$(state)/kubernetes kube_tools=${XDG_CACHE_HOME:-$HOME/.cache}/fabric/kubernetes
    (($# == 0)) || shift
    case $command in
        demo | up | reference) no_more "kubernetes $command takes no argument" "$@" ;;
        kubectl | start | stop | kill | reset)
            has_kubernetes || die "lab '$lab_id' has no Kubernetes; start it with: $(script) kubernetes up"
            ;;
        *) usage_error "kubernetes takes up, reference, kubectl, stop, kill, start, reset or nothing, not $command" ;;
    esac
    "kubernetes_$command" "$@"
}

has_kubernetes() {
    [[ -d $(state)/kubernetes ]]
}

is_kube_node() {
    has_kubernetes && [[ " ${KUBE_NODES[*]} " == *" $1 "* ]]
}

# kubernetes_up [FUNCTION]: the function prepares the pod network.
kubernetes_up() {
    local host plugins
    ! has_kubernetes || die "lab '$lab_id' already has Kubernetes; remove the lab with: $(script) down"
    [[ -z ${FABRIC_BIN:-} || -x $FABRIC_BIN/fabric-kube && -x $FABRIC_BIN/fabric-cni ]] ||
        die "there is no fabric-kube and fabric-cni in '$FABRIC_BIN'"
    "$repo/deploy/setup.sh" --for kubernetes
    if [[ ! -e $(state) ]]; then
        make_lab 3 ipv4 ''
        write_list
    fi
    [[ $(<"$(state)/underlay") == ipv4 && -d $(state)/fab3 ]] || die "kubernetes needs a lab with three hosts and the underlay ipv4"
    for host in fab1 fab2 fab3; do need_daemon "$host"; done
    plugins=$(build_kube)
    mkdir "$kube"
    link_kube_plugins "$plugins"
    for host in fab1 fab2 fab3; do
        in_workload "$host" ip address replace "$(host_address6 "$host")/64" dev eth0 nodad
    done
    "${1:-make_kube_domain}"
    say "starting etcd and the control plane on fab1"
    start_control_plane
    say "starting containerd and kubelet on ${KUBE_NODES[*]}"
    start_kube_nodes
    trap - EXIT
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
kubernetes_kubectl() {
    KUBECONFIG=$kube/admin.conf KUBECACHEDIR=$kube/cache NO_PROXY='*' no_proxy='*' in_workload fab1 "$kube_tools/bin/kubectl" "$@"
}

need_kube_node() {
    is_kube_node "${2:-}" || usage_error "kubernetes $1 takes a node: ${KUBE_NODES[*]}"
    no_more "kubernetes $1 takes one node" "${@:3}"
}

kubernetes_start() {
    need_kube_node start "$@"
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

# As after a power cut, the node's pods vanish and the CNI plugin is not called. Fabric's daemon keeps running.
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
