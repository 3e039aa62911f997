---
- name: Apply the service accounts and their roles
  ansible.builtin.command: >-
    {{ fabric_kube_kubectl }} apply -f /usr/share/fabric/rbac.yaml {{ '--dry-run=server' if ansible_check_mode else '' }}
  delegate_to: "{{ fabric_kube_admin_host }}"
  run_once: true
  register: fabric_kube_rbac
  check_mode: false
  changed_when: fabric_kube_rbac.stdout is search(' (created|configured)')

- name: Write the kubeconfigs
  when: not (ansible_check_mode and fabric_kube_rbac is changed)
  block:
    # Unlike the next task, this one shows its errors.
    - name: Wait until kube-controller-manager has issued the tokens
      ansible.builtin.command: >-
        {{ fabric_kube_kubectl }} get secret fabric-kube fabric-cni --namespace kube-system
        -o go-template='{% raw %}{{range .items}}{{if .data.token}}issued {{end}}{{end}}{% endraw %}'
      delegate_to: "{{ fabric_kube_admin_host }}"
      run_once: true
      register: fabric_kube_issued
      until: fabric_kube_issued.stdout.split() | length == 2
      retries: 30
      delay: 1
      check_mode: false
      changed_when: false

    - name: Read the tokens
      ansible.builtin.command: >-
        {{ fabric_kube_kubectl }} get secret fabric-kube fabric-cni --namespace kube-system -o jsonpath={.items[*].data.token}
      delegate_to: "{{ fabric_kube_admin_host }}"
      run_once: true
      register: fabric_kube_tokens
      check_mode: false
      changed_when: false
      no_log: true

    - name: Write the kubeconfig of the plugin, and on its hosts that of the controller
      ansible.builtin.template:
        src: kubeconfig.j2
        dest: /etc/fabric/kube-{{ item }}.conf
        owner: root
        mode: "0600"
      loop: [controller, cni]
      loop_control:
        index_var: fabric_kube_index
      when: item == 'cni' or fabric_kube_is_controller
      register: fabric_kube_kubeconfigs
      diff: false
