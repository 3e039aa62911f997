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

    - name: Continue with the reachable hosts
      ansible.builtin.group_by:
        key: fabric_reachable
      changed_when: false

- name: Install, configure and join
  hosts: fabric_reachable
  become: true
  gather_facts: false
  # The first three hosts become the anchors, so they keep their quorum during restarts.
  serial: [1, 1, 1, "{{ fabric_batch_size | default('25%') }}"]
  max_fail_percentage: 0
  roles:
    - fabric.cluster.fabric
