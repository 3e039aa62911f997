---
fabric_config_file: /etc/fabric/fabric-node.toml
fabric_package_format: "{{ fabric_package | regex_search('(deb|rpm|tar.gz)$') }}"
fabric_cached_package: /var/cache/fabric/fabric-node.{{ fabric_package_format }}
fabric_checksums: /var/cache/fabric/installed.sha256
fabric_restore_marker: >-
  /var/cache/fabric/restored-{{ ansible_facts.fabric.cluster_id }}-{{ lookup('ansible.builtin.file', fabric_backup_file) | hash('sha256') }}
fabric_current_survey: "{{ groups.fabric | fabric.cluster.survey(hostvars, fabric_leaving | default([])) }}"
# The host that creates the cluster, or an empty string if the cluster exists.
fabric_founder: "{{ '' if fabric_survey.clusters else ansible_play_hosts_all[0] }}"
fabric_anchor: "{{ fabric_survey.anchors | first | default(fabric_founder) }}"
