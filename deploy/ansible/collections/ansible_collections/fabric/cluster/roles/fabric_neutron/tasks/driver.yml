---
# The driver comes from a node's package, so it matches the cluster. An upgrade by tarball leaves older wheels behind.
- name: Find the wheel in Fabric's package
  ansible.builtin.shell: set -e; wheels=$(ls -tc /usr/share/fabric/networking_fabric-*.whl); sha256sum $wheels
  delegate_to: "{{ fabric_neutron_anchor }}"
  register: fabric_neutron_wheel
  check_mode: false
  changed_when: false

# pip records the path of the wheel. The checksum in that path tells builds of the same version apart.
- name: Compare it with the driver in Neutron's Python environment
  ansible.builtin.command:
    cmd: "{{ fabric_neutron_python | quote }} -"
    stdin: |
      from importlib import metadata
      print("neutron", metadata.version("neutron"))
      for driver in metadata.distributions(name="networking_fabric"):
          print(driver.read_text("direct_url.json"))
  register: fabric_neutron_installed
  check_mode: false
  changed_when: fabric_neutron_wheel.stdout.split()[0] not in fabric_neutron_installed.stdout

- name: Read the wheel
  ansible.builtin.slurp:
    src: "{{ fabric_neutron_wheel.stdout.split()[1] }}"
  delegate_to: "{{ fabric_neutron_anchor }}"
  register: fabric_neutron_download

# It runs from the wheel, before anything is installed. After the switch, no finding may stop a certificate's renewal.
- name: Check that Fabric supports this Neutron
  ansible.builtin.shell:
    cmd: |
      set -e
      directory=$(mktemp -d)
      trap 'rm -r "$directory"' EXIT
      base64 -d >"$directory/driver.whl"
      ! grep -qx 'mechanism_drivers *= *fabric' {{ fabric_neutron_ml2_conf | quote }} || exit 0
      printf %s {{ lookup('template', 'options.ini.j2') | quote }} >"$directory/options.ini"
      PYTHONPATH=$directory/driver.whl {{ fabric_neutron_python | quote }} -W ignore -m networking_fabric check \
        --config-file {{ fabric_neutron_directory | quote }}/neutron.conf --config-file {{ fabric_neutron_ml2_conf | quote }} \
        --config-file "$directory/options.ini"
    stdin: "{{ fabric_neutron_download.content }}"
  check_mode: false
  changed_when: false

# Without dependencies, pip replaces nothing that a distribution's packages installed.
- name: Install the wheel # noqa: no-handler
  when: fabric_neutron_installed is changed
  ansible.builtin.shell:
    cmd: |
      set -e
      umask 022
      directory=$(mktemp -d --suffix .{{ fabric_neutron_wheel.stdout.split()[0] }})
      trap 'rm -r "$directory"' EXIT
      base64 -d >"$directory"/{{ fabric_neutron_download.source | basename | quote }}
      PIP_BREAK_SYSTEM_PACKAGES=1 {{ fabric_neutron_python | quote }} -m pip install --no-index --no-deps --force-reinstall "$directory"/*
    stdin: "{{ fabric_neutron_download.content }}"
  changed_when: true
  notify: Restart Neutron
