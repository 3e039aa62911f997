---
- name: Require an AS number and a router ID
  ansible.builtin.fail:
    msg: fabric_bgp_peers needs a number in fabric_bgp_as, and an IPv4 address in fabric_bgp_router_id or fabric_advertise.
  when: fabric_bgp_as | string is not match('[0-9]+$') or fabric_bgp_router_id | string is not match('([0-9]+[.]){3}[0-9]+$')

# This fails before the package manager can upgrade, and so restart, somebody else's FRR.
- name: Inspect FRR
  fabric.cluster.frr_config:
    content: "{{ lookup('ansible.builtin.template', 'frr.conf.j2') }}"
  register: fabric_frr
  check_mode: true
  diff: false
  changed_when: not fabric_frr.installed | default(true)

# Fedora's frr includes the reload script. The FRR project's own RPMs have it in frr-pythontools.
- name: Install FRR # noqa: no-handler
  ansible.builtin.shell: |
    set -e
    umask 022
    if command -v apt-get; then
      apt-get update
      DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold -o DPkg::Options::=--force-confmiss frr frr-pythontools
    elif command -v dnf; then
      dnf install --assumeyes frr
      ls /usr/lib*/frr/frr-reload.py || dnf install --assumeyes frr-pythontools
    fi
  when: fabric_frr is changed
  changed_when: true

- name: Configure and reload FRR
  fabric.cluster.frr_config:
    content: "{{ lookup('ansible.builtin.template', 'frr.conf.j2') }}"
  register: fabric_frr_configured

- name: Start FRR
  ansible.builtin.systemd:
    name: frr
    enabled: true
    state: "{{ 'restarted' if fabric_frr_configured.restart_needed else 'started' }}"
  when: fabric_frr_configured.installed
