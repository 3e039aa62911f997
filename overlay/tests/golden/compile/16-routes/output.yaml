alpha:
  domain: red, Allow
  networks:
    lan:
      segment: vni 1, mtu 1430, router core
      members:
      - beta
  routers:
    core:
      mac: 12:f8:da:77:f7:a8
      addresses:
        lan:
        - 10.0.1.1/24
        - fd00:1::1/64
        - fe80::10f8:daff:fe77:f7a8/128
      routes:
        0.0.0.0/0: via 10.0.1.8 in lan
        10.0.1.0/24: network lan
        10.0.9.0/24: nobody
        192.168.0.0/16: via 10.0.1.8 in lan
        192.168.5.0/24: nobody
        192.168.6.0/24: blackhole
        ::/0: via fd00:1::8 in lan
        fd00:1::/64: network lan
  ports:
    web:
      port: lan, vni 1, 02:00:00:00:00:01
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
    vni 1, 02:00:00:00:00:08:
      of: out-1, beta
      addresses:
      - 10.0.1.8
      - fd00:1::8
      - fe80::ff:fe00:8
      prefixes:
      - 0.0.0.0/0
      - 10.0.1.77/32
      - ::/0
  hosts:
    beta:
    - 192.0.2.2
  conditions:
    Network gone:
    - 'NoVni: it has no VNI; apply it again to give it one'
    Endpoint out-2:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Router core:
    - 'HopMissing: 10.0.1.66, a next hop to 192.168.5.0/24, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes'
    - 'HopMissing: 10.0.1.9, a next hop to 0.0.0.0/0, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes'
    - 'HopMissing: 10.0.7.7, a next hop to 192.168.5.0/24, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes'
    - 'NetworkDenied: its network gone is not applied'
    - 'NoNetwork: there is no network missing: only the others are joined; apply it, or remove it from spec.networks'
    - 'RouteShadowed: the route to 10.0.1.0/24 is not used: it duplicates a connected subnet; remove it from spec.routes'
    - 'RouteUnreachable: there is no next hop to 192.168.5.0/24: its packets are refused; attach an endpoint that has one of the addresses in `via`'
beta:
  domain: red, Allow
  networks:
    lan:
      segment: vni 1, mtu 1430, router core
      members:
      - alpha
  routers:
    core:
      mac: 12:f8:da:77:f7:a8
      addresses:
        lan:
        - 10.0.1.1/24
        - fd00:1::1/64
        - fe80::10f8:daff:fe77:f7a8/128
      routes:
        0.0.0.0/0: via 10.0.1.8 in lan
        10.0.1.0/24: network lan
        10.0.9.0/24: nobody
        192.168.0.0/16: via 10.0.1.8 in lan
        192.168.5.0/24: nobody
        192.168.6.0/24: blackhole
        ::/0: via fd00:1::8 in lan
        fd00:1::/64: network lan
  ports:
    out-1:
      port: lan, vni 1, 02:00:00:00:00:08
      addresses:
      - 10.0.1.8/24
      - fd00:1::8/64
      gateways:
      - 10.0.1.1
      - fd00:1::1
      at: interface tap0
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web, alpha
      addresses:
      - 10.0.1.5
      - fd00:1::5
      - fe80::ff:fe00:1
    vni 1, 02:00:00:00:00:08:
      of: out-1, here
      addresses:
      - 10.0.1.8
      - fd00:1::8
      - fe80::ff:fe00:8
      prefixes:
      - 0.0.0.0/0
      - 10.0.1.77/32
      - ::/0
  hosts:
    alpha:
    - 192.0.2.1
  conditions:
    Network gone:
    - 'NoVni: it has no VNI; apply it again to give it one'
    Endpoint out-2:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Router core:
    - 'HopMissing: 10.0.1.66, a next hop to 192.168.5.0/24, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes'
    - 'HopMissing: 10.0.1.9, a next hop to 0.0.0.0/0, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes'
    - 'HopMissing: 10.0.7.7, a next hop to 192.168.5.0/24, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes'
    - 'NetworkDenied: its network gone is not applied'
    - 'NoNetwork: there is no network missing: only the others are joined; apply it, or remove it from spec.networks'
    - 'RouteShadowed: the route to 10.0.1.0/24 is not used: it duplicates a connected subnet; remove it from spec.routes'
    - 'RouteUnreachable: there is no next hop to 192.168.5.0/24: its packets are refused; attach an endpoint that has one of the addresses in `via`'
