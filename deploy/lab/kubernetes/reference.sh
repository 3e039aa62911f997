# shellcheck shell=bash
# The same cluster with kube-proxy and the plugins ptp and portmap in Fabric's place, for comparisons.
# shellcheck disable=SC2154 # kube and kube_tools are set by kubernetes.sh

kubernetes_reference() {
    start_bare_kubernetes
    make_reference_network
    kube_proxy_config >"$kube/kube-proxy.yaml"
    kube_proxy_manifest | kubernetes_kubectl apply -f - >&2
    kubernetes_kubectl -n kube-system rollout status --timeout 180s daemonset/kube-proxy >&2
    await_kube_nodes
}

# Each node has a pod subnet, routes to the others', and masquerades what leaves the cluster.
make_reference_network() {
    local host other
    for host in "${KUBE_NODES[@]}"; do
        cp "$kube_tools"/lib/cni/{ptp,host-local,loopback,portmap} "$kube/$host/bin/"
        reference_cni_config "$host" >"$kube/$host/cni/10-reference.conflist"
        enable_forwarding "$host"
        # In place of default routes.
        in_workload "$host" ip route add 10.0.0.0/8 dev eth0
        in_workload "$host" ip route add fd00::/8 dev eth0
        for other in "${KUBE_NODES[@]}"; do
            [[ $other != "$host" ]] || continue
            in_workload "$host" ip route add "10.244.${other#fab}.0/24" via "$(host_address "$other")"
            in_workload "$host" ip route add "fd00:244::${other#fab}:0/112" via "$(host_address6 "$other")"
        done
        in_workload "$host" nft 'table inet pods { chain leave { type nat hook postrouting priority 110
            ip saddr 10.244.0.0/16 ip daddr != { 10.244.0.0/16, 192.0.2.1-192.0.2.2 } masquerade
            ip6 saddr fd00:244::/64 ip6 daddr != { fd00:244::/64, 2001:db8::1-2001:db8::2 } masquerade; }; }'
    done
}

reference_cni_config() {
    jq -n --arg node "${1#fab}" '{cniVersion: "1.0.0", name: "reference", plugins: [
        {type: "ptp", ipam: {type: "host-local", routes: [{dst: "0.0.0.0/0"}, {dst: "::/0"}],
            ranges: [[{subnet: "10.244.\($node).0/24"}], [{subnet: "fd00:244::\($node):0/112"}]]}},
        {type: "portmap", capabilities: {portMappings: true}}]}'
}

# It borrows Fabric's image for nft.
kube_proxy_manifest() {
    cat <<YAML
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: kube-proxy, namespace: kube-system }
spec:
  selector: { matchLabels: { k8s-app: kube-proxy } }
  template:
    metadata: { labels: { k8s-app: kube-proxy } }
    spec:
      hostNetwork: true
      tolerations: [{ operator: Exists }]
      containers:
        - name: kube-proxy
          image: localhost/fabric:$(tar -xOf "$kube/fabric-chart.tgz" fabric/Chart.yaml | sed -n 's/^appVersion: //p')
          command: [/tools/bin/kube-proxy, --config, "$kube/kube-proxy.yaml"]
          securityContext: { privileged: true }
          volumeMounts:
            - { name: tools, mountPath: /tools, readOnly: true }
            - { name: libraries, mountPath: /usr/lib, readOnly: true }
            - { name: lab, mountPath: "$kube", mountPropagation: HostToContainer }
      volumes:
        - { name: tools, hostPath: { path: "$kube_tools" } }
        - { name: libraries, hostPath: { path: /usr/lib } }
        - { name: lab, hostPath: { path: "$kube" } }
YAML
}

# The size of the conntrack table is machine-wide, so kube-proxy must leave it alone.
kube_proxy_config() {
    cat <<YAML
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: { kubeconfig: "$kube/admin.conf" }
mode: nftables
clusterCIDR: 10.244.0.0/16,fd00:244::/64
conntrack: { maxPerCore: 0, min: 0 }
oomScoreAdj: 0
YAML
}
