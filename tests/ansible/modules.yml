---
# Each loop runs a task in check mode, for real, and again.
- name: Test the modules
  hosts: fabric[0]
  gather_facts: false
  diff: true
  vars:
    modes: [true, false, false]
    domain: { kind: Domain, name: green, spec: {} }
    network: { kind: Network, domain: green, name: lan, spec: { subnets: [10.1.0.0/24] } }
    endpoint: { kind: Endpoint, domain: green, name: vm, spec: { network: lan, addresses: [10.1.0.5] } }
  tasks:
    - name: Create objects
      fabric.cluster.manifest:
        objects: "{{ [domain, network, endpoint] }}"
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: created

    - name: Edit an object
      fabric.cluster.manifest:
        objects: [{ kind: Domain, name: green, spec: { description: edited } }]
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: edited

    - name: Create a tap
      ansible.builtin.shell: ip tuntap add tap0 mode tap && ip link set tap0 up
      changed_when: true

    - name: Attach it
      fabric.cluster.endpoint: { domain: green, name: vm, interface: tap0 }
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: attached

    - name: Detach it
      fabric.cluster.endpoint: { domain: green, name: vm, state: detached }
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: detached

    - name: Refuse an invalid manifest
      fabric.cluster.manifest:
        content: "kind: Nonsense"
      register: invalid
      failed_when: invalid.code != 'invalid_manifest'

    - name: Refuse to delete unlisted dependants
      fabric.cluster.manifest:
        objects: "{{ [domain, endpoint] }}"
        state: absent
      register: refused
      failed_when: not refused.msg.endswith('Network green/lan')

    - name: Plan a cascade
      fabric.cluster.manifest:
        objects: "{{ [domain] }}"
        state: absent
        cascade: true
      check_mode: true
      register: cascaded

    - name: Delete the objects
      fabric.cluster.manifest:
        objects: "{{ [domain, network, endpoint] }}"
        state: absent
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: deleted

    - name: Verify the results
      ansible.builtin.assert:
        that:
          - >-
            [created, edited, attached, detached, deleted] | map(attribute='results') | flatten | map(attribute='changed') | list
            == [true, true, false] * 5
          - created.results[0].diff.before == {}
          - edited.results[0].diff.before['Domain green'].description | default('') != 'edited'
          - edited.results[0].diff.after['Domain green'].description == 'edited'
          - attached.results[0].diff.after.binding == 'interface tap0'
          - attached.results[2].addresses == ['10.1.0.5/24']
          - cascaded.deleted == deleted.results[1].deleted == ['Domain green', 'Endpoint green/vm', 'Network green/lan']
