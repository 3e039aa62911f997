---
- name: Write the controller's settings
  ansible.builtin.copy:
    content: |
      # Managed by Ansible.
      FABRIC_KUBE_DOMAIN={{ fabric_kube_domain }}
    dest: /etc/fabric/fabric-kube.env
    mode: "0644"
  register: fabric_kube_settings
  when: fabric_kube_is_controller

- name: Start or restart the controller
  ansible.builtin.systemd:
    name: fabric-kube
    enabled: true
    state: "{{ 'restarted' if fabric_kube_settings is changed or fabric_kube_kubeconfigs is changed else 'started' }}"
  when: fabric_kube_is_controller

- name: Remove the controller from the other hosts
  when: not fabric_kube_is_controller
  block:
    - name: Stop the controller
      ansible.builtin.systemd:
        name: fabric-kube
        enabled: false
        state: stopped

    - name: Delete its settings and its token
      ansible.builtin.file:
        path: /etc/fabric/{{ item }}
        state: absent
      loop: [fabric-kube.env, kube-controller.conf]

- name: Wait until the host reaches the API server through its Service
  ansible.builtin.wait_for:
    host: "{{ fabric_kube_cluster_ip }}"
    port: 443
    connect_timeout: 1
    timeout: 60
    msg: >-
      The Service kubernetes does not answer at {{ fabric_kube_cluster_ip }}. See `journalctl -u fabric-kube` on the controllers,
      `kubectl get events -A` and `fabricctl get all -d {{ fabric_kube_domain }}`.
