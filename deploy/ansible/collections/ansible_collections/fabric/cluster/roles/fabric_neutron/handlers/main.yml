---
- name: Restart Neutron
  ansible.builtin.systemd:
    name: "{{ item }}"
    state: restarted
  loop: "{{ fabric_neutron_services }}"
