---
- name: Find out whether the installation restarted the daemon # noqa: no-handler
  fabric.cluster.node_facts:
  when: fabric_installed is changed and ansible_facts.fabric.running

- name: Start the daemon, and roll the configuration back on failure
  block:
    # No handler: an interrupted run would lose the notification, but restart_needed persists.
    - name: Start or restart the daemon
      ansible.builtin.systemd:
        name: fabric-node
        enabled: true
        state: "{{ 'restarted' if fabric_configured is changed or ansible_facts.fabric.restart_needed else 'started' }}"

    - name: Wait until the node is healthy
      ansible.builtin.command: fabricctl status --wait --timeout {{ fabric_health_timeout | quote }}
      changed_when: false
      # A healthy node has a live peer, which the first node of a stopped cluster cannot have.
      when: not (fabric_survey.stopped and inventory_hostname == ansible_play_hosts_all[0])
  rescue:
    - name: Restore the previous configuration
      ansible.builtin.shell: mv {{ fabric_configured.backup_file | quote }} {{ fabric_config_file }} && systemctl restart fabric-node
      when: fabric_configured.backup_file is defined
      changed_when: true

    - name: Stop the roll-out
      ansible.builtin.fail:
        msg: >-
          The node did not become healthy; see the error above and `journalctl -u fabric-node`.
          {{ 'Its previous configuration was restored.' if fabric_configured.backup_file is defined else '' }}

- name: Delete the backup of the configuration
  ansible.builtin.file:
    path: "{{ fabric_configured.backup_file }}"
    state: absent
  when: fabric_configured.backup_file is defined
