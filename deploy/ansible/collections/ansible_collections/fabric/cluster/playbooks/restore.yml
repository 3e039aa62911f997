---
- name: Check the request
  hosts: fabric
  become: true
  gather_facts: false
  tasks:
    - name: Require a backup
      ansible.builtin.fail:
        msg: Set fabric_backup_file to the absolute path of a backup on the control machine.
      when: fabric_backup_file | default('') is not abs or fabric_backup_file is not file
      run_once: true

    - name: Survey the inventory
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: survey

    - name: Find out whether an earlier run restored this backup
      ansible.builtin.stat:
        path: "{{ fabric_restore_marker }}"
      register: fabric_marker
      when: ansible_facts.fabric.member

    - name: Refuse to replace a cluster
      ansible.builtin.fail:
        msg: >-
          Refusing to restore because these hosts are members of a cluster: {{ fabric_survey.members | join(', ') }}.
          To add hosts to it, run site.yml. To discard it, first save it to another file with backup.yml, because your backup
          has not been validated yet. Then stop the daemon and run `fabric-node reset --yes` on every member.
          That disconnects all workloads until you attach them again.
      when:
        - fabric_survey.members | length > 0
        - ansible_play_hosts | map('extract', hostvars, 'fabric_marker') | reject('skipped') | map(attribute='stat.exists') is not any
      run_once: true

- name: Create the cluster from the backup, and join the other hosts
  ansible.builtin.import_playbook: fabric.cluster.site
  vars:
    fabric_restoring: true
