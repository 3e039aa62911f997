---
- name: Install Fabric and form a cluster
  ansible.builtin.import_playbook: fabric.cluster.site
