# shellcheck shell=bash
# Installs Fabric with Helm.
# shellcheck disable=SC2154 # kube is set by kubernetes.sh, repo by lab.sh

kubernetes_bare() {
    start_bare_kubernetes
    trap - EXIT
}

start_bare_kubernetes() {
    prepare_kubernetes make_hosts
    say "building the image and the chart"
    FABRIC_BIN=$kube/bin "$repo/deploy/package.sh" --image --fast --out "$kube" >/dev/null
    chart_values >"$kube/values.yaml"
    start_kubernetes
}

kubernetes_chart() {
    start_bare_kubernetes
    say "helm install fabric $kube/fabric-chart.tgz -n kube-system -f $kube/values.yaml --wait"
    kubernetes_helm install fabric "$kube/fabric-chart.tgz" -n kube-system -f "$kube/values.yaml" --wait >&2 ||
        { show_kube_logs && die "the chart was not installed"; }
    if gone fab3; then
        say "fab3 joins, from outside Kubernetes"
        within 60 join_chart_cluster fab3 &>>"$(state)/fab3/log" || die "fab3 could not join"
        start_daemon fab3
    fi
    make_kube_domain
    await_kube_nodes
}

join_chart_cluster() {
    kubernetes_kubectl -n kube-system get secret fabric-join -o 'jsonpath={.data.token}' | base64 -d | node "$1" join -
}

chart_values() {
    cat <<YAML
apiServer: https://$(host_address fab1):6443
podSubnets: [10.244.0.0/16, "fd00:244::/64"]
serviceSubnets: [10.96.0.0/16, "fd00:96::/112"]
daemon: { enabled: $(if gone fab1; then echo true; else echo false; fi) }
cni: { binDir: /run/cni/bin, confDir: /run/cni/net.d, netnsDir: "$kube" }
YAML
}

show_kube_logs() {
    find "$kube" -maxdepth 2 -path '*/controller-fab*/log' -exec tail -n 8 {} + >&2
    kubernetes_kubectl -n kube-system logs -l app.kubernetes.io/name=fabric --all-containers --prefix >&2 || true
}
