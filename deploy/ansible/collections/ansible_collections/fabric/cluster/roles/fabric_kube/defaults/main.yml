---
# deploy/guide/kubernetes.md describes these variables.
fabric_kube_pod_subnets: []
fabric_kube_service_subnets: []
fabric_kube_domain: k8s
fabric_kube_domain_spec: {}
fabric_kube_networks: {}
fabric_kube_gateway: { mode: host }
fabric_kube_controllers: "{{ fabric_kube_hosts[:3] }}"
fabric_kube_admin_host: "{{ fabric_kube_hosts[0] }}"
fabric_kube_admin_kubeconfig: /etc/kubernetes/admin.conf
fabric_kube_server: "{{ fabric_kube_cluster.server }}"
fabric_kube_cni_bin_dir: /opt/cni/bin
fabric_kube_cni_conf_dir: /etc/cni/net.d
