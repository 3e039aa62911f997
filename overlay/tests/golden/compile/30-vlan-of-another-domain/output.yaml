alpha:
  domain: blue, Deny
  networks:
    wan:
      segment: vni 8, mtu 1500, conntrack zone 8
  ports:
    cache:
      port: wan, vni 8, 02:00:00:00:00:03
      addresses:
      - 10.1.0.5/24
      at: interface tap1
  stations:
    vni 8, 00:00:00:00:00:00:
      of: external-machine, unknown
      addresses: []
    vni 8, 02:00:00:00:00:03:
      of: cache, here
      addresses:
      - 10.1.0.5
      - fe80::ff:fe00:3
  hosts: {}
  conditions:
    Network lan:
    - 'VlanConflict: its VLAN belongs to network red/lan, which is older: its traffic is dropped; choose another VLAN'
    Endpoint web:
    - 'NetworkDenied: its network lan is not applied'
