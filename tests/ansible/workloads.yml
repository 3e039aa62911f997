---
- name: Attach one workload on each host
  hosts: fabric
  gather_facts: false
  tasks:
    - name: Apply the demo
      fabric.cluster.manifest:
        content: "{{ lookup('file', '../../deploy/examples/demo.yaml') }}"
      run_once: true

    - name: Create a namespace
      ansible.builtin.command:
        cmd: ip netns add web
        creates: /run/netns/web

    - name: Attach it
      fabric.cluster.endpoint:
        domain: red
        name: web-{{ number }}
        netns: web
      # Under emulation, the first attachment can exceed the daemon's time limit.
      register: attached
      until: attached.code | default('') != 'try_again'
      retries: 20
