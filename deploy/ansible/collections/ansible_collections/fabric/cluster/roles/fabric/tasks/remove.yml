---
- name: Require an anchor that stays
  ansible.builtin.fail:
    msg: No other host is a running anchor. Start one, or add one with `fabricctl anchor add NAME`.
  when: not fabric_survey.anchors

- name: Remove the node on an anchor
  delegate_to: "{{ fabric_anchor }}"
  vars:
    # A wiped or unreachable host cannot report its node id.
    fabric_node: "{{ fabric_probe.ansible_facts.fabric.id | default(fabric_survey.names[inventory_hostname], true) }}"
  block:
    - name: Look the node up
      ansible.builtin.command: fabricctl peers -o json
      register: fabric_listed
      check_mode: false
      changed_when: >-
        fabric_listed.rc == 0 and fabric_node in
        fabric_listed.stdout | from_json | map(attribute='id') | list + fabric_listed.stdout | from_json | map(attribute='name') | list

    - name: Remove the node from the cluster # noqa: no-handler
      ansible.builtin.command: fabricctl node remove {{ fabric_node | quote }}
      when: fabric_listed is changed
      register: fabric_removed
      until: fabric_removed.rc | default(0) != 75
      throttle: 1
      changed_when: true

    - name: Show the result
      ansible.builtin.debug:
        msg: "{{ fabric_removed.stdout_lines + fabric_removed.stderr_lines if fabric_listed is changed else 'The cluster has no node ' ~ fabric_node }}"
      when: not ansible_check_mode

- name: Clean up the host
  when: fabric_probe.ansible_facts.fabric.member | default(false)
  block:
    - name: Stop the daemon
      ansible.builtin.systemd:
        name: fabric-node
        enabled: false
        state: stopped

    - name: Delete the key, the store and the datapath
      ansible.builtin.command: fabric-node reset --yes
      changed_when: true
