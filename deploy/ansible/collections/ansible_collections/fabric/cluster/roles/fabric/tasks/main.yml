---
- name: Require a package
  ansible.builtin.fail:
    msg: Set fabric_package to the path of a .deb, .rpm or .tar.gz that deploy/package.sh built.
  when: not fabric_package.endswith(('.deb', '.rpm', '.tar.gz'))

- name: Refuse settings that the role depends on
  ansible.builtin.fail:
    msg: fabric_config must not set node.data, api.socket or node.name (use fabric_node_name).
  when: fabric_config.node.data is defined or fabric_config.api.socket is defined or fabric_config.node.name is defined

- name: Require a unit in the health timeout
  ansible.builtin.fail:
    msg: fabric_health_timeout must be a number with a unit, such as 60s or 2m.
  when: fabric_health_timeout | string is not match('([0-9]+(ms|s|m|h) ?)+$')

- name: Install the package
  ansible.builtin.import_tasks: install.yml

- name: Write the configuration if it passes fabric-node check
  ansible.builtin.template:
    src: fabric-node.toml.j2
    dest: "{{ fabric_config_file }}"
    mode: "0644"
    validate: fabric-node check --config %s
    backup: "{{ ansible_facts.fabric.running }}"
  register: fabric_configured

# Before the join, which may need the underlay routes.
- name: Provide FRR
  ansible.builtin.include_tasks: frr.yml
  when: fabric_bgp_peers | length > 0

- name: Become a member
  ansible.builtin.include_tasks: join.yml
  when: not ansible_facts.fabric.member

- name: Run the daemon
  ansible.builtin.import_tasks: start.yml
  when: not (ansible_check_mode and fabric_installed is changed)
