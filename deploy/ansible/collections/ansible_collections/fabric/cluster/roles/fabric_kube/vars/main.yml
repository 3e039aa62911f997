---
fabric_kube_hosts: "{{ groups[fabric_kube_group | default('kubernetes')] }}"
fabric_kube_is_controller: "{{ inventory_hostname in [fabric_kube_controllers] | flatten }}"
fabric_kube_pod_ranges: "{{ [fabric_kube_pod_subnets] | flatten | select | map('split', ',') | flatten }}"
fabric_kube_service_ranges: "{{ [fabric_kube_service_subnets] | flatten | select | map('split', ',') | flatten }}"
fabric_kube_kubectl: kubectl --kubeconfig {{ fabric_kube_admin_kubeconfig | quote }} --request-timeout 30s
fabric_kube_conflist: "{{ fabric_kube_cni_conf_dir.rstrip('/') }}/10-fabric.conflist"

fabric_kube_queries:
  - config view --minify --flatten -o jsonpath={.clusters[0].cluster}
  - get service kubernetes --namespace default -o jsonpath={.spec.clusterIP}
  - get daemonset kube-proxy --namespace kube-system --ignore-not-found -o name
  - get nodes -o jsonpath='{range .items[*]}{.metadata.annotations.kube\.fabric/node} {.metadata.name}{"\n"}{end}'
fabric_kube_cluster: "{{ fabric_kube_answers.results[0].stdout | from_json }}"
fabric_kube_cluster_ip: "{{ fabric_kube_answers.results[1].stdout }}"
fabric_kube_proxy_daemonset: "{{ fabric_kube_answers.results[2].stdout }}"
# The Fabric node of each Node: its annotation, or else the first label of its name.
fabric_kube_nodes: "{{ fabric_kube_answers.results[3].stdout_lines | map('regex_search', '[^ .]+') | list }}"
