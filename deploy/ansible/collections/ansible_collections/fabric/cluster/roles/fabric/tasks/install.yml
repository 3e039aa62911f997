---
# No mode: an operator may have restricted /etc/fabric, which can hold credentials.
- name: Create the directories
  ansible.builtin.file: # noqa: risky-file-permissions
    path: "{{ item }}"
    state: directory
  loop: [/etc/fabric, /var/cache/fabric]

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ fabric_package }}"
    dest: "{{ fabric_cached_package }}"
    mode: "0644"
  diff: false
  register: fabric_copied

# Unlike version numbers, checksums work for tarballs and tell builds of the same version apart.
- name: Compare the package with the installed programs
  ansible.builtin.command: sha256sum --check --status {{ fabric_checksums }}
  register: fabric_installed
  check_mode: false
  changed_when: fabric_installed.rc != 0 or fabric_copied is changed
  failed_when: false

# The apt module would need python3-apt on the host, and skips a package whose version is installed.
# The RPM depends only on the base system, and unlike dnf, rpm reinstalls and downgrades with one command.
- name: Install the package # noqa: no-handler
  ansible.builtin.shell: |
    set -e
    umask 022
    rm -f {{ fabric_checksums }}
    {% if fabric_package_format == 'deb' %}
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --reinstall --allow-downgrades \
      -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold {{ fabric_cached_package }}
    {% elif fabric_package_format == 'rpm' %}
    rpm --upgrade --force {{ fabric_cached_package }}
    {% else %}
    tar -xzf {{ fabric_cached_package }} -C /usr --strip-components=1
    [ ! -e /usr/lib/fabric/libvirt-hook ] || install -D /usr/lib/fabric/libvirt-hook /etc/libvirt/hooks/qemu.d/fabric
    [ ! -e /usr/lib/fabric/raise-limits ] || /usr/lib/fabric/raise-limits
    systemctl daemon-reload
    {% endif %}
    sha256sum {{ fabric_cached_package }} /usr/bin/fabric-node /usr/bin/fabricctl >{{ fabric_checksums }}
  when: fabric_installed is changed
  changed_when: true

# On a host without apt, fabric-node check reports the program if it is needed and missing.
- name: Provide wireguard-go
  when: fabric_config.encryption.userspace | default(fabric_encryption_userspace) in ['wireguard-go', '/usr/bin/wireguard-go']
  block:
    - name: Look for wireguard-go
      ansible.builtin.shell: command -v wireguard-go || ! command -v apt-get
      register: fabric_wireguard_go
      check_mode: false
      changed_when: fabric_wireguard_go.rc != 0
      failed_when: false

    - name: Install wireguard-go # noqa: no-handler
      ansible.builtin.shell: |
        set -e
        umask 022
        apt-get update
        DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends -o DPkg::Lock::Timeout=300 wireguard-go
      when: fabric_wireguard_go is changed
      changed_when: true
