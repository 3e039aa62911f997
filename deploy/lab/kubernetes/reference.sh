# shellcheck shell=bash
# The same cluster with kube-proxy and the plugins ptp and portmap in Fabric's place, for comparisons.
# shellcheck disable=SC2154 # kube and kube_tools are set by kubernetes.sh

kubernetes_reference() {
    kubernetes_up make_reference_network
}

is_reference() {
    [[ -e $kube/kube-proxy.yaml ]]
}

# Each node has a pod subnet, routes to the others', and masquerades what leaves the cluster.
make_reference_network() {
    local host other
    ln -s "$kube_tools"/lib/cni/{ptp,host-local} "$kube/bin/"
    kube_proxy_config >"$kube/kube-proxy.yaml"
    for host in "${KUBE_NODES[@]}"; do
        in_workload "$host" ip route add 10.96.0.0/16 dev eth0
        in_workload "$host" ip route add fd00:96::/112 dev eth0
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
