---
- name: List the valid certificates
  ansible.builtin.command: fabricctl user list -o json
  delegate_to: "{{ fabric_neutron_anchor }}"
  register: fabric_neutron_users
  check_mode: false
  changed_when: false

# The list has no serial numbers. The time of expiry shows whether this certificate is revoked, or from another cluster.
- name: Check the installed certificate
  ansible.builtin.command: >-
    openssl x509 -in {{ fabric_neutron_identity | quote }} -noout -enddate -dateopt iso_8601
    -checkend {{ fabric_neutron_renew_days | int * 86400 }}
  register: fabric_neutron_certificate
  check_mode: false
  failed_when: fabric_neutron_certificate.rc > 1
  changed_when: >-
    fabric_neutron_certificate.rc != 0
    or fabric_neutron_certificate.stdout_lines[0].split('=')[1].replace(' ', 'T') not in
    fabric_neutron_users.stdout | from_json | selectattr('name', '==', 'neutron') | map(attribute='not_after') | list

- name: Replace the certificate # noqa: no-handler
  when: fabric_neutron_certificate is changed and not ansible_check_mode
  block:
    - name: Create a key and a certificate
      ansible.builtin.shell: |
        set -e
        directory=$(mktemp -d -p /run)
        trap 'rm -r "$directory"' EXIT
        fabricctl user create neutron --role admin --ttl 90d --out "$directory/identity" >/dev/null
        cat "$directory/identity"
      delegate_to: "{{ fabric_neutron_anchor }}"
      register: fabric_neutron_created
      changed_when: true
      no_log: true

    # The driver reads the file for each new connection, so this needs no restart.
    - name: Install them
      ansible.builtin.copy:
        content: "{{ fabric_neutron_created.stdout }}\n"
        dest: "{{ fabric_neutron_identity }}"
        owner: root
        group: "{{ fabric_neutron_group }}"
        mode: "0640"
      register: fabric_neutron_copied
      diff: false
      no_log: true
  rescue:
    - name: Report the error without the key
      ansible.builtin.fail:
        msg: "{{ fabric_neutron_copied.msg | default(fabric_neutron_created.stderr) | default('The anchor did not answer') }}"
