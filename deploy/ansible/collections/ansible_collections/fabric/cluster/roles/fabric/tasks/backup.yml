---
- name: Require a running node
  ansible.builtin.fail:
    msg: No reachable host runs a member of the cluster.
  when: not fabric_survey.active

# Objects can hold secrets, such as user data.
- name: Transfer the backup
  when: not ansible_check_mode
  block:
    # One command, so that a lost connection leaves no copy on the host.
    - name: Take a backup
      ansible.builtin.shell:
        cmd: |
          set -e
          directory=$(mktemp -d -p /run)
          trap 'rm -r "$directory"' EXIT
          trap exit HUP INT TERM
          fabricctl backup "$directory/backup" >/dev/null
          cat "$directory/backup"
      delegate_to: "{{ (fabric_survey.anchors + fabric_survey.active) | first }}"
      register: fabric_backup_taken
      changed_when: false
      no_log: true

    # The copy module restricts the mode of a new file only after it has moved the file into place.
    - name: Write it on the control machine
      ansible.builtin.shell:
        cmd: umask 077 && set -C && cat >{{ fabric_backup_file | quote }}
        stdin: "{{ fabric_backup_taken.stdout }}"
      delegate_to: localhost
      vars:
        ansible_become: false
      register: fabric_backup_written
      changed_when: true
      no_log: true
  rescue:
    - name: Report the error without the objects
      ansible.builtin.fail:
        msg: "{{ fabric_backup_written.stderr | default(fabric_backup_taken.stderr) | default('Cannot write ' ~ fabric_backup_file, true) }}"
