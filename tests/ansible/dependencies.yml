---
- name: Run the tasks that install FRR and nftables
  hosts: fabric
  gather_facts: false
  vars:
    fabric_bgp_as: 65002
    fabric_bgp_peers: [{ address: 192.0.2.1 }]
    fabric_kube_service_ranges: [10.96.0.0/16]
  tasks:
    - name: Set up FRR
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: frr

    - name: Prepare the host for Kubernetes
      ansible.builtin.import_role:
        name: fabric.cluster.fabric_kube
        tasks_from: host
