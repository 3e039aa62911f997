alpha:
  domain: red, Allow
  networks:
    alone:
      segment: vni 11, mtu 1430, conntrack zone 11
    apart:
      segment: vni 8, mtu 1430, router second, conntrack zone 9
    clash:
      segment: vni 10, mtu 1430, router second, conntrack zone 9
    lan:
      segment: vni 7, mtu 1430, router first
    twin:
      segment: vni 9, mtu 1430, router second, conntrack zone 9
  routers:
    first:
      mac: 96:ff:ac:9c:87:a2
      addresses:
        lan:
        - 10.0.0.1/24
        - fe80::94ff:acff:fe9c:87a2/128
      routes:
        10.0.0.0/24: network lan
    second:
      mac: a6:dc:9a:21:b1:6c
      addresses:
        apart:
        - 10.1.0.1/24
        - fe80::a4dc:9aff:fe21:b16c/128
        clash:
        - fe80::a4dc:9aff:fe21:b16c/128
        twin:
        - 10.0.0.1/24
        - fe80::a4dc:9aff:fe21:b16c/128
      routes:
        10.0.0.0/24: network twin
        10.1.0.0/24: network apart
  ports:
    a:
      port: lan, vni 7, 02:00:00:00:00:04
      addresses:
      - 10.0.0.4/24
      gateways:
      - 10.0.0.1
      at: interface tap0
    b:
      port: twin, vni 9, 02:00:00:00:00:04
      addresses:
      - 10.0.0.4/24
      gateways:
      - 10.0.0.1
      at: interface tap1
    c:
      port: alone, vni 11, 02:00:00:00:00:04
      addresses:
      - 10.0.0.4/16
      at: interface tap2
  stations:
    vni 7, 02:00:00:00:00:04:
      of: a, here
      addresses:
      - 10.0.0.4
      - fe80::ff:fe00:4
    vni 9, 02:00:00:00:00:04:
      of: b, here
      addresses:
      - 10.0.0.4
      - fe80::ff:fe00:4
    vni 11, 02:00:00:00:00:04:
      of: c, here
      addresses:
      - 10.0.0.4
      - fe80::ff:fe00:4
  hosts: {}
  conditions:
    Network clash:
    - 'SubnetOverlap: 10.0.0.128/25 overlaps 10.0.0.0/24 of network twin, which is older; take one of the networks off the Router'
