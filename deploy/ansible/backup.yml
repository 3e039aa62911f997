---
- name: Back up the cluster to fabric_backup_file
  ansible.builtin.import_playbook: fabric.cluster.backup
