---
- name: Look for nft
  ansible.builtin.shell: command -v nft # noqa: command-instead-of-shell
  register: fabric_kube_nft
  check_mode: false
  changed_when: fabric_kube_nft.rc != 0
  failed_when: false

- name: Install nftables # noqa: no-handler
  ansible.builtin.shell: |
    set -e
    umask 022
    if command -v apt-get; then
      apt-get update
      DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends -o DPkg::Lock::Timeout=300 nftables
    elif command -v dnf; then
      dnf install --assumeyes nftables
    else
      echo 'Install nftables on this host: the host port needs the program nft.' >&2
      exit 1
    fi
  when: fabric_kube_nft is changed
  changed_when: true

# With forwarding on, the kernel ignores router advertisements unless accept_ra is 2. Network managers set it to 0.
- name: Keep the routes from router advertisements
  when: "':' in fabric_kube_service_ranges | join"
  block:
    - name: Find the interfaces that rely on them # noqa: risky-shell-pipe
      ansible.builtin.shell: |
        cd /proc/sys
        for key in net/ipv6/conf/*/accept_ra; do
          interface=$(basename "${key%/*}")
          if grep -qx 1 "$key" && ip -6 route show table all proto ra dev "$interface" | grep -q .; then echo "$key"; fi
        done
      register: fabric_kube_advertised
      check_mode: false
      changed_when: false

    - name: Accept them at boot
      ansible.builtin.lineinfile:
        path: /etc/sysctl.d/89-fabric-kube-accept-ra.conf
        line: "{{ item }} = 2"
        create: true
        mode: "0644"
      loop: "{{ fabric_kube_advertised.stdout_lines }}"

    - name: Accept them now
      ansible.builtin.command: sysctl --write {{ item | quote }}=2
      loop: "{{ fabric_kube_advertised.stdout_lines }}"
      changed_when: true

- name: Enable IP forwarding for node ports
  vars:
    fabric_kube_sysctls: >-
      {{ ['net.ipv4.ip_forward'] + (['net.ipv6.conf.all.forwarding'] if ':' in fabric_kube_service_ranges | join else []) }}
  block:
    - name: Enable it at boot
      ansible.builtin.copy:
        content: "{{ fabric_kube_sysctls | product(['1']) | map('join', ' = ') | join('\n') }}\n"
        dest: /etc/sysctl.d/90-fabric-kube.conf
        mode: "0644"

    - name: Read the current settings
      ansible.builtin.command: sysctl --values {{ fabric_kube_sysctls | join(' ') }}
      register: fabric_kube_forwarding
      check_mode: false
      changed_when: "'0' in fabric_kube_forwarding.stdout_lines"

    - name: Enable it now # noqa: no-handler
      ansible.builtin.command: sysctl --load=/etc/sysctl.d/90-fabric-kube.conf
      when: fabric_kube_forwarding is changed
      changed_when: true
