#!/usr/bin/env bash
# Runs kubernetes.yml against two Fabric nodes and the lab's API server, on host 1. Needs root, and FABRIC_BIN with fabric-kube.
# The test creates the Nodes and calls the CNI plugin in kubelet's place. FABRIC_LONG=1 runs it with both ansible-core versions.
set -euo pipefail
# shellcheck source=tests/ansible/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"
# shellcheck source=deploy/lab/kubernetes/config.sh
source "$repo/deploy/lab/kubernetes/config.sh"
# shellcheck source=deploy/lab/kubernetes/servers.sh
source "$repo/deploy/lab/kubernetes/servers.sh"

readonly CONFLIST=/etc/cni/net.d/10-fabric.conflist KUBE_NODES=() SPARE_KUBE_NODES=()
kube_tools=${venv%/*}/kubernetes

prepare() {
    "$repo/deploy/setup.sh" --for ansible --for kubernetes ${FABRIC_LONG:+--for long}
    [[ -x $FABRIC_BIN/fabric-kube ]] || die "there is no fabric-kube in '$FABRIC_BIN'"
    programs+=(fabric-kube)
    build_tarball
    cat >"$work/variables.yml" <<YAML
fabric_kube_pod_subnets: [10.244.0.0/16, "fd00:244::/64"]
fabric_kube_service_subnets: 10.96.0.0/16,fd00:96::/112
fabric_kube_networks: { vms: { subnets: [10.1.0.0/24] } }
YAML
}

# These four replace the lab's functions.
host_address() {
    echo 192.0.2.1
}

start_kube_server() {
    on 1 "PATH=$kube_tools/bin:\$PATH; $(printf '%q ' "${@:3}") >$kube/$1.log 2>&1 & echo \$! >>$kube/pids"
}

await_kube_server() {
    within 180 "${@:2}" &>/dev/null || die "$1 did not become ready: $(tail "$kube/$1.log")"
}

kubernetes_kubectl() {
    on 1 "kubectl --kubeconfig /etc/kubernetes/admin.conf $(printf '%q ' "$@")"
}

create() {
    echo "$1" >"$work/object.yaml"
    kubernetes_kubectl create -f "$work/object.yaml" >/dev/null
}

# A cluster as kubeadm leaves it, without a pod network.
control_plane() {
    kube=$(mktemp -d -p "$work")
    write_kube_credentials
    expect 1 "ln -sf $kube_tools/bin/kubectl /usr/bin && install -D $kube/admin.conf /etc/kubernetes/admin.conf"
    start_kube_server etcd fab1 /usr/bin/etcd --data-dir /run/etcd
    start_api_server
    start_kube_server controller-manager fab1 kube-controller-manager --kubeconfig "$kube/admin.conf" --leader-elect=false \
        --secure-port 0 --controllers serviceaccount-controller,serviceaccount-token-controller --root-ca-file "$kube/ca.crt" \
        --service-account-private-key-file "$kube/accounts.key" --flex-volume-plugin-dir /run/plugins
    await_kube_server controller-manager kubernetes_kubectl get serviceaccount default
    create '{apiVersion: v1, kind: Node, metadata: {name: host1.example.com}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}'
    create '{apiVersion: v1, kind: Node, metadata: {name: worker}, status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}}'
}

kubernetes() {
    play kubernetes -e "@$work/variables.yml" "$@"
}

refuses() {
    play_fails "$1" kubernetes -e "@$work/variables.yml" "${@:2}"
}

nothing_installed() {
    reports 1 'get domains' 'length == 0'
    expect 2 "test ! -e $CONFLIST && test ! -e /etc/fabric/kube-cni.conf && test ! -e /etc/sysctl.d/90-fabric-kube.conf"
    ! kubernetes_kubectl -n kube-system get serviceaccount fabric-kube &>/dev/null || fail "the service account exists"
}

# Every token starts with the base64 encoding of {"alg", which a Secret encodes again.
no_token_printed() {
    ! grep -E 'eyJhbGci|ZXlKaGJHY2k' "$work/output" || fail "the output contains a token"
    ! grep -F "$(cut -d , -f 1 "$kube/tokens.csv")" "$work/output" || fail "the output contains the admin's token"
}

bad_variables() {
    play_fails 'Set fabric_kube_pod_subnets' kubernetes
    refuses 'must list one or more of these hosts' -e fabric_kube_controllers=host3
    refuses 'check fabric_kube_admin_host and fabric_kube_admin_kubeconfig: .*/missing' -e fabric_kube_admin_kubeconfig=/missing
    refuses 'must contain 10.96.0.1' -e fabric_kube_service_subnets=10.43.0.0/16
    refuses 'No Kubernetes Node matches the Fabric node host2'
    kubernetes_kubectl annotate node worker kube.fabric/node=host2 >/dev/null
    refuses 'A ClusterIP works only' -e fabric_kube_server=https://10.96.0.1
    refuses 'cannot connect to https://127.0.0.1:6443' -e fabric_kube_server=https://127.0.0.1:6443
    nothing_installed
}

other_network() {
    create '{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: kube-proxy, namespace: kube-system}, spec: {
        selector: {matchLabels: {app: proxy}}, template: {metadata: {labels: {app: proxy}}, spec: {containers: [{name: a, image: a}]}}}}'
    refuses 'Found: daemonset.apps/kube-proxy'
    kubernetes_kubectl -n kube-system delete daemonset kube-proxy >/dev/null
    expect 2 'nft "add table ip nat; add chain ip nat KUBE-SERVICES"'
    refuses 'Found: .*KUBE-SERVICES'
    expect 2 'nft delete table ip nat && mkdir -p /etc/cni/net.d && touch /etc/cni/net.d/10-calico.conflist'
    refuses 'would use /etc/cni/net.d/10-calico.conflist instead'
    expect 2 'mv /etc/cni/net.d/10-calico.conflist /etc/cni/net.d/99-later.conflist'
    nothing_installed
}

check_mode() {
    kubernetes --check --diff
    printed '\+.*"type": "fabric-kube"'
    nothing_installed
}

install_twice() {
    local controller
    expect 1 "mkdir -p /opt/cni/bin && ln -s $kube_tools/bin/portmap /opt/cni/bin"
    expect 2 'sysctl net.ipv6.conf.all.forwarding=0 && ip link add uplink.7 up type veth && ip link set veth0 up &&
        ip route add 2001:db8:7::/64 via fe80::1 dev uplink.7 proto ra'
    kubernetes --diff -vvv
    no_token_printed
    expect 2 'grep -x 2 /proc/sys/net/ipv6/conf/uplink.7/accept_ra && grep uplink.7 /etc/sysctl.d/*fabric-kube*'
    expect 1 "jq -e '.plugins[1].type == \"portmap\"' $CONFLIST"
    expect 2 "jq -e '.plugins | length == 1' $CONFLIST && test \"\$(stat -c %a:%U /etc/fabric/kube-*.conf | uniq)\" = 600:root"
    reports 2 'get router k8s/core' '.spec.networks | index("vms")'
    controller=$(on 2 'cat /run/kube.pid')
    kubernetes
    unchanged
    kubernetes --check
    unchanged
    expect 2 "grep -x $controller /run/kube.pid && kill -0 $controller"
}

# Host 1 forwards a node port to a pod on host 2.
pod_and_service() {
    local address
    create '{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {nodeName: worker, containers: [{name: a, image: a}]}}'
    expect 2 "ip netns add web && jq '.plugins[0] + {cniVersion, name}' $CONFLIST | CNI_COMMAND=ADD CNI_CONTAINERID=1 CNI_IFNAME=eth0 \
        CNI_NETNS=/run/netns/web CNI_PATH=/opt/cni/bin CNI_ARGS='K8S_POD_NAMESPACE=default;K8S_POD_NAME=web' /opt/cni/bin/fabric-kube"
    address=$(jq -r '.ips[0].address | split("/")[0]' "$work/answer")
    eventually 2 "ip netns exec web curl -sS -m 3 --cacert $kube/ca.crt https://10.96.0.1/version"
    on 2 "ip netns exec web python3 -m http.server -d /run/netns 80 >/dev/null 2>&1 & echo \$! >>$kube/pids"
    create '{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, ports: [{port: 80, nodePort: 30080}]}}'
    create "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web, labels: {kubernetes.io/service-name: web}},
        addressType: IPv4, ports: [{port: 80}], endpoints: [{addresses: [$address]}]}"
    within 60 curl -sf -m 3 --noproxy '*' -o /dev/null http://192.0.2.1:30080 || fail "the node port does not answer"
}

new_token() {
    local controller
    controller=$(on 2 'cat /run/kube.pid')
    expect 2 'cp /etc/fabric/kube-cni.conf /run'
    kubernetes_kubectl -n kube-system delete secret fabric-kube fabric-cni >/dev/null
    kubernetes --diff -vvv
    no_token_printed
    expect 2 "! cmp /etc/fabric/kube-cni.conf /run/kube-cni.conf && ! grep -x $controller /run/kube.pid"
}

fewer_controllers() {
    kubernetes -e fabric_kube_controllers=Host2.example.com -e fabric_kube_cni_bin_dir=/usr/lib/cni
    expect 1 'systemctl show fabric-kube | grep -x ActiveState=inactive && test ! -e /etc/fabric/kube-controller.conf'
    kubernetes_kubectl delete service web >/dev/null
    reports 1 'get loadbalancers -d k8s' 'length == 1'
}

isolate
ip address add 192.0.2.254/24 dev br0
inventory 2 "fabric_package=$work/fabric-node.tar.gz"
printf '%s\n' '[kubernetes:children]' fabric >>"$work/inventory"
for ansible in "$venv/bin" ${FABRIC_LONG:+/usr/bin}; do
    bare_hosts 1 2
    for n in 1 2; do expect "$n" 'mount -t tmpfs tmpfs /opt && rm -rf /etc/cni && sysctl net.ipv4.ip_forward=0'; done
    refuses 'Run site.yml first'
    play site
    control_plane
    for scenario in bad_variables other_network check_mode install_twice pod_and_service new_token fewer_controllers; do
        say "$scenario"
        "$scenario"
    done
    expect 2 'systemctl stop fabric-kube'
    xargs kill -KILL <"$kube/pids"
done
say "all scenarios passed"
