alpha:
  domain: red, Deny
  networks:
    front:
      segment: vni 1, mtu 1430, router core
  routers:
    core:
      mac: 12:f8:da:77:f7:a8
      addresses:
        front:
        - 10.0.1.1/24
        - 169.254.255.1/32
        - fd00:1::1/64
        - fe80::1/128
        - fe80::10f8:daff:fe77:f7a8/128
      routes:
        10.0.1.0/24: network front
        fd00:1::/64: network front
  ports:
    web:
      port: front, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.1.5/24
      - fd00:1::5/64
      gateways:
      - 10.0.1.1
      - fd00:1::1
      at: interface tap0
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web, here
      addresses:
      - 10.0.1.5
      - fd00:1::5
      - fe80::ff:fe00:1
  hosts: {}
  names:
    endpoints:
      db:
      - 10.0.2.5
      spare:
      - 10.0.2.6
      web:
      - 10.0.1.5
      - fd00:1::5
    aliases:
      web:
      - www
    records:
    - mail Address(192.0.2.25)
  conditions:
    Endpoint spare:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
beta:
  domain: red, Deny
  networks:
    back:
      segment: vni 2, mtu 1430
  ports:
    db:
      port: back, vni 2, 02:00:00:00:00:02
      addresses:
      - 10.0.2.5/24
      at: interface tap0
  stations:
    vni 2, 02:00:00:00:00:02:
      of: db, here
      addresses:
      - 10.0.2.5
      - fe80::ff:fe00:2
  hosts: {}
  conditions:
    Endpoint spare:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
