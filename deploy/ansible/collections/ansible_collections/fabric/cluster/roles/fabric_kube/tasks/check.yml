---
- name: Require the subnets
  ansible.builtin.fail:
    msg: Set fabric_kube_pod_subnets, and fabric_kube_service_subnets to the API server's --service-cluster-ip-range.
  when: not fabric_kube_pod_ranges or not fabric_kube_service_ranges

- name: Require controllers among the nodes
  ansible.builtin.fail:
    msg: "fabric_kube_controllers must list one or more of these hosts: {{ fabric_kube_hosts | join(', ') }}"
  when: not fabric_kube_controllers or [fabric_kube_controllers] | flatten is not subset(fabric_kube_hosts)

- name: Read the state of the node
  fabric.cluster.node_facts:

- name: Look for the programs
  ansible.builtin.stat:
    path: "{{ item }}"
    get_checksum: false
  loop: [/usr/bin/fabric-kube, "{{ fabric_kube_cni_bin_dir }}/portmap"]
  register: fabric_kube_programs

- name: Require a running node
  ansible.builtin.fail:
    msg: This host needs a running fabric-node from a package with fabric-kube. Run site.yml first.
  when: not ansible_facts.fabric.running or not fabric_kube_programs.results[0].stat.exists

- name: Read the cluster with the admin's kubeconfig
  ansible.builtin.command: "{{ fabric_kube_kubectl }} {{ item }}"
  loop: "{{ fabric_kube_queries }}"
  delegate_to: "{{ fabric_kube_admin_host }}"
  run_once: true
  register: fabric_kube_answers
  check_mode: false
  changed_when: false
  failed_when: false

- name: Require access to the cluster
  ansible.builtin.fail:
    msg: >-
      kubectl failed on {{ fabric_kube_admin_host }}; check fabric_kube_admin_host and fabric_kube_admin_kubeconfig:
      {{ fabric_kube_errors[-1].stderr | default(fabric_kube_errors[-1].msg, true) }}
  vars:
    fabric_kube_errors: "{{ fabric_kube_answers.results | selectattr('rc') | list }}"
  when: fabric_kube_errors | length > 0
  run_once: true

- name: Require the cluster's service range
  ansible.builtin.fail:
    msg: fabric_kube_service_subnets must contain {{ fabric_kube_cluster_ip }}, the address of the Service kubernetes.
  when: not fabric_kube_cluster_ip | fabric.cluster.in_subnets(fabric_kube_service_ranges)
  run_once: true

- name: Require a Node
  ansible.builtin.fail:
    msg: >-
      No Kubernetes Node matches the Fabric node {{ ansible_facts.fabric.name }}. Join the host to the cluster, or run
      `kubectl annotate --overwrite node NAME kube.fabric/node={{ ansible_facts.fabric.name }}`.
  when: ansible_facts.fabric.name not in fabric_kube_nodes

- name: Refuse a ClusterIP as the API server's address
  ansible.builtin.fail:
    msg: Set fabric_kube_server to the API server's own address. A ClusterIP works only once the controller runs.
  when: fabric_kube_server | urlsplit('hostname') | fabric.cluster.in_subnets(fabric_kube_service_ranges)

- name: Require a path to the API server
  ansible.builtin.wait_for:
    host: "{{ fabric_kube_server | urlsplit('hostname') }}"
    port: "{{ fabric_kube_server | urlsplit('port') | default(443, true) }}"
    timeout: 5
    msg: This host cannot connect to {{ fabric_kube_server }}. Set fabric_kube_server to a URL that every node can reach.
  check_mode: false

- name: Look for rules of kube-proxy
  ansible.builtin.shell: # noqa: risky-shell-pipe
    cmd: (nft list chains; iptables-save; ip6tables-save) | grep -E -m 1 'KUBE-SERVICES|^table ip6? kube-proxy'
  register: fabric_kube_proxy_rules
  check_mode: false
  changed_when: false
  failed_when: false

- name: Refuse to run beside kube-proxy
  ansible.builtin.fail:
    msg: >-
      kube-proxy would translate Services before Fabric does. Delete its DaemonSet or service, then run `kube-proxy --cleanup`
      on each node or reboot it. Found: {{ fabric_kube_proxy_daemonset or fabric_kube_proxy_rules.stdout }}
  when: fabric_kube_proxy_daemonset != '' or fabric_kube_proxy_rules.stdout != ''

- name: List the CNI configurations
  ansible.builtin.find:
    paths: "{{ fabric_kube_cni_conf_dir.rstrip('/') }}"
    patterns: ["*.conf", "*.conflist", "*.json"]
    file_type: any
  register: fabric_kube_configurations

- name: Refuse a CNI configuration that takes precedence
  ansible.builtin.fail:
    msg: The runtime would use {{ fabric_kube_earlier | join(', ') }} instead of Fabric. Uninstall that network and delete its files.
  vars:
    fabric_kube_earlier: "{{ fabric_kube_configurations.files | map(attribute='path') | select('<', fabric_kube_conflist) | list }}"
  when: fabric_kube_earlier | length > 0
