---
- name: Finish the upgrade on an anchor
  delegate_to: "{{ fabric_anchor or inventory_hostname }}"
  run_once: true
  block:
    - name: Read the wire versions
      ansible.builtin.command: fabricctl cluster upgrade -o json
      register: fabric_versions
      check_mode: false
      changed_when: false

    # The anchor may not have heard from the last restarted node yet.
    - name: Raise the cluster version
      ansible.builtin.command: fabricctl cluster upgrade --finish
      when: (fabric_versions.stdout | from_json).next is not none
      register: fabric_finished
      until: fabric_finished is not failed
      retries: 10
      delay: 3
      changed_when: true
