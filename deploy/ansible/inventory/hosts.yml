---
# An example: replace the hosts with yours. deploy/guide/install.md describes the variables.
fabric:
  hosts:
    host1.example.com:
      fabric_advertise: 192.0.2.1
    host2.example.com:
      fabric_advertise: 192.0.2.2
    host3.example.com:
      fabric_advertise: 192.0.2.3
  vars:
    fabric_package: "{{ inventory_dir }}/../../../target/dist/fabric-node.deb"
    fabric_config:
      log:
        level: info
