alpha:
  domain: red, Allow
  networks:
    lan:
      segment: vni 7, mtu 1430
      members:
      - beta
  ports:
    fixed:
      port: lan, vni 7, 02:00:00:00:00:03
      addresses:
      - 10.0.0.9/24
      - fd00::9/64
      at: interface tap1
    web:
      port: lan, vni 7, 02:00:00:00:00:01
      addresses:
      - 10.0.0.77/24
      - fd00::5/64
      at: interface tap0
  stations:
    vni 7, 02:00:00:00:00:01:
      of: web, here
      addresses:
      - 10.0.0.77
      - fd00::5
      - fe80::ff:fe00:1
    vni 7, 02:00:00:00:00:02:
      of: db, beta
      addresses:
      - fd00::6
      - fe80::ff:fe00:2
    vni 7, 02:00:00:00:00:03:
      of: fixed, here
      addresses:
      - 10.0.0.9
      - fd00::9
      - fe80::ff:fe00:3
  hosts:
    beta:
    - 192.0.2.2
  conditions:
    Endpoint db:
    - 'AddressPending: it has no address in 10.0.0.0/24: the host that attaches it claims one when one is free and a quorum of the anchors answers'
beta:
  domain: red, Allow
  networks:
    lan:
      segment: vni 7, mtu 1430
      members:
      - alpha
  ports:
    db:
      port: lan, vni 7, 02:00:00:00:00:02
      addresses:
      - fd00::6/64
      at: interface tap0
  stations:
    vni 7, 02:00:00:00:00:01:
      of: web, alpha
      addresses:
      - 10.0.0.77
      - fd00::5
      - fe80::ff:fe00:1
    vni 7, 02:00:00:00:00:02:
      of: db, here
      addresses:
      - fd00::6
      - fe80::ff:fe00:2
    vni 7, 02:00:00:00:00:03:
      of: fixed, alpha
      addresses:
      - 10.0.0.9
      - fd00::9
      - fe80::ff:fe00:3
  hosts:
    alpha:
    - 192.0.2.1
  conditions:
    Endpoint db:
    - 'AddressPending: it has no address in 10.0.0.0/24: the host that attaches it claims one when one is free and a quorum of the anchors answers'
gamma:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint db:
    - 'AddressPending: it has no address in 10.0.0.0/24: the host that attaches it claims one when one is free and a quorum of the anchors answers'
