---
- name: Find the cluster
  hosts: neutron
  become: true
  gather_facts: false
  tasks:
    - name: Survey the inventory
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: survey

- name: Install and configure the driver
  hosts: neutron
  become: true
  gather_facts: false
  serial: 1
  max_fail_percentage: 0
  # A later run would find nothing to change, and so never make the restart that a failure skipped.
  force_handlers: true
  roles:
    - fabric.cluster.fabric_neutron
