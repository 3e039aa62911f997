alpha:
  domain: red, Allow
  networks:
    lan:
      segment: vni 1, mtu 1430
  ports:
    old:
      port: lan, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.0.5/24
      at: interface tap0
    young:
      port: lan, vni 1, 02:00:00:00:00:02
      addresses:
      - 10.0.0.6/24
      at: interface tap1
  stations:
    vni 1, 02:00:00:00:00:01:
      of: old, here
      addresses:
      - 10.0.0.5
      - fe80::ff:fe00:1
      prefixes:
      - 0.0.0.0/0
      - 10.0.0.128/25
      - 172.16.0.0/12
    vni 1, 02:00:00:00:00:02:
      of: young, here
      addresses:
      - 10.0.0.6
      - fe80::ff:fe00:2
      prefixes:
      - 10.0.0.0/24
      - 10.0.0.0/29
      - 10.0.0.9/32
  hosts: {}
  conditions:
    Endpoint old:
    - 'PrefixOfOther: 10.0.0.6 belongs to endpoint young: this endpoint may not send from it; change spec.allowedAddresses'
    Endpoint young:
    - 'PrefixOfGateway: 10.0.0.1 holds 10.0.0.1, which is reserved for the gateway of 10.0.0.0/24: this endpoint may not send from it; change spec.allowedAddresses'
