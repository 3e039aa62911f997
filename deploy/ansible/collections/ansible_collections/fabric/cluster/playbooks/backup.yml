---
- name: Back up the cluster
  hosts: fabric
  become: true
  gather_facts: false
  tasks:
    - name: Require a new file
      ansible.builtin.fail:
        msg: Set fabric_backup_file to an absolute path on the control machine that does not exist yet.
      when: fabric_backup_file | default('') is not abs or fabric_backup_file is exists
      run_once: true

    - name: Survey the inventory
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: survey
      vars:
        fabric_ignore_unreachable: true

    - name: Save the objects of one node
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: backup
      run_once: true
