---
- name: Find the cluster
  hosts: fabric
  become: true
  gather_facts: false
  tasks:
    - name: Survey the inventory
      ansible.builtin.import_role:
        name: fabric.cluster.fabric
        tasks_from: survey

    - name: Refuse to create a cluster if one may exist
      ansible.builtin.assert:
        that: fabric_create_cluster | bool and not fabric_survey.unknown
        fail_msg: >-
          No reachable host is a member. Refusing to create a cluster because
          {{ 'these hosts could not be checked: ' ~ fabric_survey.unknown | join(', ')
             if fabric_survey.unknown else 'fabric_create_cluster is false' }}.
        quiet: true
      when: not fabric_survey.clusters
      run_once: true

    - name: Leave out nodes that the cluster has excluded
      ansible.builtin.fail:
        msg: "{{ fabric_survey.excluded[inventory_hostname] }}"
      when: inventory_hostname in fabric_survey.excluded

    # group_by would add the hosts in the order in which their workers finish.
    - name: Order the reachable hosts, anchors first and new hosts last
      ansible.builtin.add_host:
        name: "{{ item }}"
        groups: fabric_reachable
      loop: >-
        {{ fabric_survey.members | select('in', ansible_play_hosts) | list
           + ansible_play_hosts | reject('in', fabric_survey.members) | list }}
      changed_when: false

- name: Install, configure and join
  hosts: fabric_reachable
  become: true
  gather_facts: false
  # Four hosts go one at a time, so even seven anchors keep their quorum during restarts.
  serial: [1, 1, 1, 1, "{{ fabric_batch_size | default('25%') }}"]
  max_fail_percentage: 0
  roles:
    - fabric.cluster.fabric
