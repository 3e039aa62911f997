---
# The survey uses registered results because cached facts may be out of date.
- name: Read the state of the node
  fabric.cluster.node_facts:
  register: fabric_probe
  ignore_unreachable: "{{ fabric_ignore_unreachable | default(fabric_leaving is defined) }}"

- name: Summarize the results
  ansible.builtin.set_fact:
    fabric_survey: "{{ fabric_current_survey }}"
  run_once: true

# Not run_once, with which ansible-core 2.14 ends the play at an unreachable host despite ignore_unreachable.
- name: Look for an anchor outside this run
  ansible.builtin.include_tasks: probe.yml
  loop: "{{ [] if fabric_survey.anchors else groups.fabric | reject('in', ansible_play_hosts_all) | list }}"
  loop_control:
    loop_var: fabric_other
  when: inventory_hostname == ansible_play_hosts[0]

- name: Share the summary with every host
  ansible.builtin.set_fact:
    fabric_survey: "{{ fabric_current_survey }}"
  run_once: true

- name: Refuse an inventory that spans several clusters
  ansible.builtin.fail:
    msg: "The hosts belong to different clusters: {{ fabric_survey.clusters | to_json }}"
  when: fabric_survey.clusters | length > 1
  run_once: true
