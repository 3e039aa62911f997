---
- name: Check the request
  hosts: fabric
  gather_facts: false
  tasks:
    - name: Require hosts to remove
      ansible.builtin.fail:
        msg: Name the hosts to remove as they appear in the inventory, with -e fabric_remove=HOST.
      when: not fabric_remove | default('') or not query('inventory_hostnames', fabric_remove) | intersect(groups.fabric)
      run_once: true

- name: Remove nodes from the cluster
  hosts: "{{ fabric_remove | default('!all', true) }},&fabric"
  become: true
  gather_facts: false
  tasks:
    - name: Survey the inventory
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: survey
      vars:
        fabric_leaving: "{{ ansible_play_hosts_all }}"

    - name: Remove the node
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: remove
