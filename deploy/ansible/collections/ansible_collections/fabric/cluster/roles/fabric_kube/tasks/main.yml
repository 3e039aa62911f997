---
- name: Check the variables, the hosts and the cluster
  ansible.builtin.import_tasks: check.yml

- name: Apply the domain
  fabric.cluster.manifest:
    content: "{{ lookup('template', 'domain.yaml.j2') }}"
  run_once: true

- name: Prepare the host
  ansible.builtin.import_tasks: host.yml

- name: Provide the credentials
  ansible.builtin.import_tasks: credentials.yml

- name: Run the controller
  ansible.builtin.import_tasks: controller.yml

# Last, because the configuration makes the Node ready for pods.
- name: Install the CNI plugin
  ansible.builtin.import_tasks: cni.yml
