---
- name: Restore the cluster from fabric_backup_file
  ansible.builtin.import_playbook: fabric.cluster.restore
