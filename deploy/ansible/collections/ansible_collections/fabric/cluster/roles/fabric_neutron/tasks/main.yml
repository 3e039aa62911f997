---
- name: Require the URLs of the nodes
  ansible.builtin.fail:
    msg: Set fabric_neutron_config.urls to the HTTPS addresses of some Fabric nodes.
  when: not fabric_neutron_config.urls | default([])

- name: Require an anchor
  ansible.builtin.fail:
    msg: No host of the group fabric is a running anchor. Run site.yml first.
  when: not fabric_survey.anchors

- name: Install the driver
  ansible.builtin.import_tasks: driver.yml

- name: Provide a user certificate
  ansible.builtin.import_tasks: identity.yml

- name: Protect the file that holds the shared secret
  ansible.builtin.file:
    path: "{{ fabric_neutron_ml2_conf }}"
    group: "{{ fabric_neutron_group }}"
    mode: g+r,o=
  when: fabric_neutron_config.metadata_proxy_shared_secret is defined

- name: Configure Neutron
  fabric.cluster.neutron_config:
    neutron_conf: "{{ fabric_neutron_directory }}/neutron.conf"
    ml2_conf: "{{ fabric_neutron_ml2_conf }}"
    options: >-
      {{ {'cert_file': fabric_neutron_identity} | combine(fabric_neutron_config)
         | dict2items | rejectattr('key', '==', 'metadata_proxy_shared_secret') | items2dict }}
    metadata_secret: "{{ fabric_neutron_config.metadata_proxy_shared_secret | default(omit) }}"
    validate: ["{{ fabric_neutron_python }}", -W, ignore, -c, "{{ lookup('file', 'check_options.py') }}"]
  notify: Restart Neutron
