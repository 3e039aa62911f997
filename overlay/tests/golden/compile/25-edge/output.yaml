alpha:
  domain: red, Deny
  networks:
    front:
      segment: vni 1, mtu 1430, router core
      members:
      - beta
  routers:
    core:
      mac: 12:f8:da:77:f7:a8
      addresses:
        front:
        - 10.0.1.1/24
        - 10.0.1.200/32
        - 169.254.255.1/32
        - fe80::1/128
        - fe80::10f8:daff:fe77:f7a8/128
      routes:
        0.0.0.0/0: gateway
        10.0.1.0/24: network front
  ports:
    web-1:
      port: front, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.1.5/24
      gateways:
      - 10.0.1.1
      at: interface tap0
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web-1, here
      addresses:
      - 10.0.1.5
      - fe80::ff:fe00:1
    vni 1, 02:00:00:00:00:02:
      of: web-2, beta
      addresses:
      - 10.0.1.6
      - fe80::ff:fe00:2
  hosts:
    beta:
    - 192.0.2.2
  edge:
    gateways:
      out:
        nodes:
        - beta
        - unknown
        networks:
        - front
    balancers:
      web:
        10.0.1.200 in front:
        - front
        203.0.113.18 in outside:
        - front
    members:
      web-1:
        at: alpha, front, vni 1, 02:00:00:00:00:01
        addresses:
        - 10.0.1.5
        floating:
        - 10.0.1.5 as 203.0.113.17
        serves:
        - web at 10.0.1.5, 02:00:00:00:00:01
      web-2:
        at: beta, front, vni 1, 02:00:00:00:00:02
        addresses:
        - 10.0.1.6
        blocks:
        - 203.0.113.10:1024 to 1151, retiring
        - 203.0.113.10:2048 to 2175
        serves:
        - web at 10.0.1.6, 02:00:00:00:00:02
    node addresses:
    - 192.0.2.1
    - 192.0.2.2
  conditions:
    Gateway out:
    - 'UnknownNode: node gone is not a cluster member or has no tunnel address; see `fabricctl peers`'
    FloatingIP late:
    - 'AddressConflict: 203.0.113.17/32 belongs to FloatingIP shop, which is older; change one of them'
    LoadBalancer web:
    - 'AddressOutside: 198.51.100.1 is in no subnet and in no pool of a working gateway'
beta:
  domain: red, Deny
  networks:
    front:
      segment: vni 1, mtu 1430, router core
      members:
      - alpha
  routers:
    core:
      mac: 12:f8:da:77:f7:a8
      addresses:
        front:
        - 10.0.1.1/24
        - 10.0.1.200/32
        - 169.254.255.1/32
        - fe80::1/128
        - fe80::10f8:daff:fe77:f7a8/128
      routes:
        0.0.0.0/0: gateway
        10.0.1.0/24: network front
  ports:
    web-2:
      port: front, vni 1, 02:00:00:00:00:02
      addresses:
      - 10.0.1.6/24
      gateways:
      - 10.0.1.1
      at: interface tap0
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web-1, alpha
      addresses:
      - 10.0.1.5
      - fe80::ff:fe00:1
    vni 1, 02:00:00:00:00:02:
      of: web-2, here
      addresses:
      - 10.0.1.6
      - fe80::ff:fe00:2
  hosts:
    alpha:
    - 192.0.2.1
  edge:
    gateways:
      out:
        nodes:
        - here
        - unknown
        networks:
        - front
    balancers:
      web:
        10.0.1.200 in front:
        - front
        203.0.113.18 in outside:
        - front
    members:
      web-1:
        at: alpha, front, vni 1, 02:00:00:00:00:01
        addresses:
        - 10.0.1.5
        floating:
        - 10.0.1.5 as 203.0.113.17
        serves:
        - web at 10.0.1.5, 02:00:00:00:00:01
      web-2:
        at: beta, front, vni 1, 02:00:00:00:00:02
        addresses:
        - 10.0.1.6
        blocks:
        - 203.0.113.10:1024 to 1151, retiring
        - 203.0.113.10:2048 to 2175
        serves:
        - web at 10.0.1.6, 02:00:00:00:00:02
    node addresses:
    - 192.0.2.1
    - 192.0.2.2
  conditions:
    Gateway out:
    - 'UnknownNode: node gone is not a cluster member or has no tunnel address; see `fabricctl peers`'
    FloatingIP late:
    - 'AddressConflict: 203.0.113.17/32 belongs to FloatingIP shop, which is older; change one of them'
    LoadBalancer web:
    - 'AddressOutside: 198.51.100.1 is in no subnet and in no pool of a working gateway'
