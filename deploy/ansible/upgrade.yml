---
- name: Upgrade the cluster
  ansible.builtin.import_playbook: fabric.cluster.upgrade
