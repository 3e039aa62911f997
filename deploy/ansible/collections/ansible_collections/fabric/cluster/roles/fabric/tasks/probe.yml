---
- name: Probe a host unless an anchor was found
  when: not fabric_survey.anchors
  block:
    - name: Read the state of {{ fabric_other }}
      fabric.cluster.node_facts:
      delegate_to: "{{ fabric_other }}"
      delegate_facts: true
      register: fabric_other_probe
      ignore_unreachable: true
      failed_when: false

    - name: Record the result
      ansible.builtin.set_fact:
        fabric_probe: "{{ fabric_other_probe }}"
      delegate_to: "{{ fabric_other }}"
      delegate_facts: true

    - name: Update the summary
      ansible.builtin.set_fact:
        fabric_survey: "{{ fabric_current_survey }}"
