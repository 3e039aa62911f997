---
- name: Check the cluster before the upgrade
  hosts: fabric
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Survey the inventory
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: survey

    - name: Require a running node
      ansible.builtin.assert:
        that: ansible_facts.fabric.running
        fail_msg: >-
          fabric-node is not running. Repair the host with `site.yml --limit {{ inventory_hostname }}`,
          or exclude it from the upgrade with `--limit '!{{ inventory_hostname }}'`.
        quiet: true

- name: Upgrade one host at a time
  hosts: fabric
  become: true
  gather_facts: false
  serial: 1
  max_fail_percentage: 0
  roles:
    - fabric.cluster.fabric

- name: Finish the upgrade
  hosts: fabric
  become: true
  gather_facts: false
  tasks:
    - name: Raise the cluster version if the run covered every host
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: finish_upgrade
      when: fabric_finish_upgrade | bool and ansible_play_hosts | length == groups.fabric | length
