---
- name: Connect Kubernetes to Fabric
  ansible.builtin.import_playbook: fabric.cluster.kubernetes
