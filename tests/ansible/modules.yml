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
    spare: { kind: Endpoint, domain: green, name: spare, spec: { network: lan } }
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

    - name: Add objects as an owner
      fabric.cluster.manifest:
        objects: "{{ [spare, spare | combine({'name': 'old'})] }}"
        owner: ansible

    - name: Prune one of them
      fabric.cluster.manifest:
        objects: "{{ [spare] }}"
        owner: ansible
        prune: true
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: pruned

    - name: Refuse to change it as another owner
      fabric.cluster.manifest:
        objects: "{{ [spare | combine({'spec': {'description': 'taken'}}, recursive=true)] }}"
        owner: other
      register: foreign
      failed_when: "'ansible' not in foreign.msg | default('') ~ foreign.details | default('')"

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
        objects: "{{ [domain, endpoint, spare] }}"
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
        objects: "{{ [domain, network, endpoint, spare] }}"
        state: absent
      check_mode: "{{ item }}"
      loop: "{{ modes }}"
      register: deleted

    - name: Verify the results
      ansible.builtin.assert:
        that:
          - >-
            [created, edited, pruned, attached, detached, deleted] | map(attribute='results') | flatten
            | map(attribute='changed') | list == [true, true, false] * 6
          - created.results[0].diff.before == {}
          - edited.results[0].diff.before['Domain green'].description | default('') != 'edited'
          - edited.results[0].diff.after['Domain green'].description == 'edited'
          - pruned.results[0].deleted == pruned.results[1].deleted == ['Endpoint green/old']
          - attached.results[0].diff.after.binding == 'interface tap0'
          - attached.results[2].addresses == ['10.1.0.5/24']
          - cascaded.deleted == deleted.results[1].deleted
          - cascaded.deleted == ['Domain green', 'Endpoint green/spare', 'Endpoint green/vm', 'Network green/lan']
