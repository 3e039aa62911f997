---
- name: Restore the backup
  block:
    - name: Create the cluster with the objects of the backup
      ansible.builtin.command:
        cmd: fabric-node init --restore /dev/stdin
        stdin: "{{ lookup('ansible.builtin.file', fabric_backup_file) }}"
      register: fabric_restored
      changed_when: true
      no_log: true
  rescue:
    - name: Report the error without the objects
      ansible.builtin.fail:
        msg: "Cannot restore {{ fabric_backup_file }}: {{ fabric_restored.stderr | default('it is unreadable or invalid', true) }}"

- name: Read the ID of the cluster
  fabric.cluster.node_facts:

- name: Record the restore for later runs
  ansible.builtin.copy:
    content: "{{ fabric_restored.stdout }}\n"
    dest: "{{ fabric_restore_marker }}"
    mode: "0644"
