alpha:
  domain: red, Deny
  networks:
    lan:
      segment: vni 1, mtu 1350
  ports:
    db:
      port: lan, vni 1, 02:00:00:00:00:02
      addresses:
      - 10.0.1.6/24
      at: interface tap1
      chains:
        ingress:
        - guard
        egress:
        - guard
        roles:
        - appliance
    web:
      port: lan, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.1.5/24
      at: interface tap0
      chains:
        ingress:
        - guard
        egress:
        - guard
        roles:
        - appliance
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web, here
      addresses:
      - 10.0.1.5
      - fe80::ff:fe00:1
    vni 1, 02:00:00:00:00:02:
      of: db, here
      addresses:
      - 10.0.1.6
      - fe80::ff:fe00:2
  hosts: {}
  chains:
    guard:
    - builtin/dscp-mark, id 0xa98d85ff, fails closed, 100000 ns, 0 list entries
    own:
    - appliance, id 0x611de184, fails closed, web (02:00:00:00:00:01 to 02:00:00:00:00:02), checked
  conditions: {}
