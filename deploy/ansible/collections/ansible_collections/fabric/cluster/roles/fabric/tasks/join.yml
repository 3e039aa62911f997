---
- name: Require an anchor
  ansible.builtin.fail:
    msg: >-
      The cluster exists, but none of its anchors was reachable and running when the playbook started, so this host cannot join.
      If they are lost for good, run `fabricctl cluster recover` on a member.
  when: not fabric_anchor

- name: Check the host
  ansible.builtin.command: fabric-node check
  register: fabric_checked
  changed_when: false

- name: Show the warnings
  ansible.builtin.debug:
    msg: "{{ fabric_checked.stdout_lines | select('match', 'warning') | list }}"
  when: fabric_checked.stdout | default('') is search('(?m)^warning')

- name: Report the pending join
  ansible.builtin.debug:
    msg: This host would {{ 'create' if inventory_hostname == fabric_founder else 'join' }} the cluster.
  when: ansible_check_mode
  changed_when: true

- name: Create the cluster
  ansible.builtin.command: fabric-node init --cluster-name {{ fabric_cluster_name | quote }}
  when: inventory_hostname == fabric_founder and fabric_restoring is not defined
  changed_when: true

- name: Create the cluster from a backup
  ansible.builtin.include_tasks: restore.yml
  when: inventory_hostname == fabric_founder and fabric_restoring is defined and not ansible_check_mode

- name: Join the cluster
  when: inventory_hostname != fabric_founder and not ansible_check_mode
  block:
    # Exit code 75 means "try again", for example while the list of anchors changes.
    - name: Create a single-use token
      ansible.builtin.command: fabricctl token create --uses 1 --ttl 10m
      delegate_to: "{{ fabric_anchor }}"
      register: fabric_token
      until: fabric_token.rc | default(0) != 75
      changed_when: true
      no_log: true

    - name: Join with the token
      ansible.builtin.command:
        cmd: fabric-node join -
        stdin: "{{ fabric_token.stdout }}"
      register: fabric_joined
      until: fabric_joined.rc | default(0) != 75
      changed_when: true
      no_log: true
  rescue:
    - name: Report the error without the token
      ansible.builtin.fail:
        msg: >-
          {{ fabric_joined.stderr | default(fabric_token.stderr) | default('The join failed') }}.
          If this host was a member before it was wiped, first run remove.yml -e fabric_remove={{ inventory_hostname }}
