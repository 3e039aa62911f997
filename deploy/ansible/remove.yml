---
- name: Remove the hosts named by fabric_remove
  ansible.builtin.import_playbook: fabric.cluster.remove
