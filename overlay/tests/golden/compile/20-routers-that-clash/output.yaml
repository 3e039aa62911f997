alpha:
  domain: red, Allow
  networks:
    dmz:
      segment: vni 2, mtu 1430, router young, conntrack zone 3
    lan:
      segment: vni 1, mtu 1430, router old
    twin:
      segment: vni 3, mtu 1430, router young, conntrack zone 3
  routers:
    old:
      mac: 2e:2b:7b:2d:ed:f5
      addresses:
        lan:
        - 10.0.0.1/24
        - fe80::2c2b:7bff:fe2d:edf5/128
      routes:
        10.0.0.0/24: network lan
    young:
      mac: ca:e8:cc:7b:cd:e8
      addresses:
        dmz:
        - 10.1.0.1/24
        - fe80::c8e8:ccff:fe7b:cde8/128
        twin:
        - 10.0.0.1/16
        - 10.2.0.1/24
        - fe80::c8e8:ccff:fe7b:cde8/128
      routes:
        10.0.0.0/16: network twin
        10.1.0.0/24: network dmz
        10.2.0.0/24: network twin
  ports:
    a:
      port: lan, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.0.5/24
      gateways:
      - 10.0.0.1
      at: interface tap0
    b:
      port: dmz, vni 2, 02:00:00:00:00:02
      addresses:
      - 10.1.0.5/24
      gateways:
      - 10.1.0.1
      at: interface tap1
    c:
      port: twin, vni 3, 02:00:00:00:00:03
      addresses:
      - 10.0.7.5/16
      gateways:
      - 10.0.0.1
      at: interface tap2
  stations:
    vni 1, 02:00:00:00:00:01:
      of: a, here
      addresses:
      - 10.0.0.5
      - fe80::ff:fe00:1
    vni 2, 02:00:00:00:00:02:
      of: b, here
      addresses:
      - 10.1.0.5
      - fe80::ff:fe00:2
    vni 3, 02:00:00:00:00:03:
      of: c, here
      addresses:
      - 10.0.7.5
      - fe80::ff:fe00:3
  hosts: {}
  conditions:
    Endpoint c:
    - 'AddressPending: it has no address in 10.2.0.0/24: the host that attaches it claims one when one is free and a quorum of the anchors answers'
    Endpoint thief:
    - 'MacOfRouter: 2e:2b:7b:2d:ed:f5 belongs to router old: its traffic is dropped; change spec.mac, and also in the guest if it is a VM'
    Router young:
    - 'Conflict: 2 versions were written at the same time, and the last one is used; apply it again to resolve this'
    - 'NetworkJoined: network lan is joined by router old, which is older: it is not joined by this one; remove it from spec.networks of one of them'
