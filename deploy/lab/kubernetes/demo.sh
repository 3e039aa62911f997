# shellcheck shell=bash
# The Kubernetes demo: one endpoint outside Kubernetes uses a Service, and a NetworkPolicy denies another.
# shellcheck disable=SC2154 # kube is set by kubernetes.sh, repo by lab.sh

readonly KUBE_DEMO_ADDRESS=10.96.0.80 KUBE_DEMO_ADDRESS6=fd00:96::80

kubernetes_demo() {
    local pod
    temporary_lab='' failed=''
    [[ -e $(state) ]] || temporary_lab=yes
    has_kubernetes || kubernetes_chart
    trap after_kubernetes_demo EXIT

    echo "kubectl apply -f deploy/examples/kubernetes-app.yaml:"
    kubernetes_kubectl apply -f "$repo/deploy/examples/kubernetes-app.yaml" | sed 's/^/  /'
    check "the pods pass kubelet's probes" -- kubernetes_kubectl rollout status --timeout 120s deployment/web
    kubernetes_kubectl get pods -l app=web -o 'custom-columns=POD:metadata.name,NODE:spec.nodeName,ADDRESSES:status.podIPs[*].ip' |
        sed 's/^/  /'
    echo "The endpoint office, on fab3 and outside Kubernetes, uses the Service:"
    for pod in $(kubernetes_kubectl get pods -l app=web -o 'jsonpath={.items[*].metadata.name}'); do
        show_page k8s-office "http://$KUBE_DEMO_ADDRESS" "$pod"
        show_page k8s-office "http://[$KUBE_DEMO_ADDRESS6]" "$pod"
    done
    show_denied_guest
    [[ -z $failed ]] || die "the demo did not hold; see the lines marked FAILED"
}

show_denied_guest() {
    local trace
    echo "The NetworkPolicy does not admit the endpoint guest:"
    check "k8s-guest gets no answer from http://$KUBE_DEMO_ADDRESS" -- connection_times_out k8s-guest "$KUBE_DEMO_ADDRESS"
    echo "fabricctl trace k8s/guest $KUBE_DEMO_ADDRESS tcp/80:"
    trace=$(fabricctl fab3 trace k8s/guest "$KUBE_DEMO_ADDRESS" tcp/80 2>/dev/null) || true
    printf '%s\n' "$trace" | sed 's/^/  /'
    check "the trace names the policy that denies it" -- grep -q 'default-office-only.*denies' <<<"$trace"
}

after_kubernetes_demo() {
    local status=$?
    undisturbed
    set +e
    ((status == 0)) || { show_logs; show_kube_logs; }
    if [[ -n $temporary_lab ]] && { ((status == 0)) || [[ -z ${FABRIC_KEEP:-} ]]; }; then
        lab_down
    else
        say "Kubernetes keeps running. Try: $(script) kubernetes kubectl get pods; remove it with: $(script) down"
    fi
    exit "$status"
}
