---
- name: Create the directories
  ansible.builtin.file: # noqa: risky-file-permissions
    path: "{{ item }}"
    state: directory
  loop: ["{{ fabric_kube_cni_bin_dir }}", "{{ fabric_kube_cni_conf_dir }}"]

- name: Link the plugins
  ansible.builtin.file:
    src: /usr/lib/cni/{{ item }}
    dest: "{{ fabric_kube_cni_bin_dir }}/{{ item }}"
    state: link
    follow: false
  loop: [fabric-cni, fabric-kube]
  when: fabric_kube_cni_bin_dir.rstrip('/') != '/usr/lib/cni'

- name: Write the CNI configuration
  ansible.builtin.template:
    src: fabric.conflist.j2
    dest: "{{ fabric_kube_conflist }}"
    mode: "0644"
