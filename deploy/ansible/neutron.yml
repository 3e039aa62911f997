---
- name: Connect Neutron to Fabric
  ansible.builtin.import_playbook: fabric.cluster.neutron
