---
- name: Install Fabric as the network of a Kubernetes cluster
  hosts: "{{ fabric_kube_group | default('kubernetes') }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - fabric.cluster.fabric_kube
