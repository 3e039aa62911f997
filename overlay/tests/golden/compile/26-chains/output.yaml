alpha:
  domain: red, Deny
  networks:
    front:
      segment: vni 1, mtu 1430
      members:
      - beta
  ports:
    web:
      port: front, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.1.5/24
      at: interface tap0
      chains:
        ingress:
        - guard
        - inspect
        egress:
        - guard
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web, here
      addresses:
      - 10.0.1.5
      - fe80::ff:fe00:1
    vni 1, 02:00:00:00:00:02:
      of: ids, beta
      addresses:
      - 10.0.1.6
      - fe80::ff:fe00:2
    vni 1, 02:00:00:00:00:03:
      of: fw1-in, beta
      addresses:
      - 10.0.1.7
      - fe80::ff:fe00:3
    vni 1, 02:00:00:00:00:04:
      of: fw1-out, beta
      addresses:
      - 10.0.1.8
      - fe80::ff:fe00:4
  hosts:
    beta:
    - 192.0.2.2
  chains:
    guard:
    - builtin/dns-filter, id 0x6b7ed309, fails closed, 50000 ns, 3 list entries
    - missing, id 0xed18f238, fails open, unavailable
    inspect:
    - builtin/mirror, id 0x63aecf9f, fails closed, 100000 ns, 0 list entries, mirrors to vni 1, 02:00:00:00:00:02
    - appliance, id 0x5a5da8ab, fails closed, fw1-in (02:00:00:00:00:03 to 02:00:00:00:00:04), checked
  conditions:
    Endpoint fw2-in:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Endpoint fw2-out:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Chain guard:
    - 'NoFunction: there is no Function missing, so its step applies its fail mode'
    Chain inspect:
    - 'NotAttached: endpoint fw2-in is not attached, so it gets no packets'
    - 'NotAttached: endpoint fw2-out is not attached, so it gets no packets'
beta:
  domain: red, Deny
  networks:
    front:
      segment: vni 1, mtu 1430
      members:
      - alpha
  ports:
    fw1-in:
      port: front, vni 1, 02:00:00:00:00:03
      addresses:
      - 10.0.1.7/24
      at: interface tap1
      chains:
        roles:
        - appliance
    fw1-out:
      port: front, vni 1, 02:00:00:00:00:04
      addresses:
      - 10.0.1.8/24
      at: interface tap2
      chains:
        roles:
        - appliance
    ids:
      port: front, vni 1, 02:00:00:00:00:02
      addresses:
      - 10.0.1.6/24
      at: interface tap0
      chains:
        roles:
        - mirror target
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web, alpha
      addresses:
      - 10.0.1.5
      - fe80::ff:fe00:1
    vni 1, 02:00:00:00:00:02:
      of: ids, here
      addresses:
      - 10.0.1.6
      - fe80::ff:fe00:2
    vni 1, 02:00:00:00:00:03:
      of: fw1-in, here
      addresses:
      - 10.0.1.7
      - fe80::ff:fe00:3
    vni 1, 02:00:00:00:00:04:
      of: fw1-out, here
      addresses:
      - 10.0.1.8
      - fe80::ff:fe00:4
  hosts:
    alpha:
    - 192.0.2.1
  chains:
    guard:
    - builtin/dns-filter, id 0x6b7ed309, fails closed, 50000 ns, 3 list entries
    - missing, id 0xed18f238, fails open, unavailable
    inspect:
    - builtin/mirror, id 0x63aecf9f, fails closed, 100000 ns, 0 list entries, mirrors to vni 1, 02:00:00:00:00:02
    - appliance, id 0x5a5da8ab, fails closed, fw1-in (02:00:00:00:00:03 to 02:00:00:00:00:04), checked
  conditions:
    Endpoint fw2-in:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Endpoint fw2-out:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Chain guard:
    - 'NoFunction: there is no Function missing, so its step applies its fail mode'
    Chain inspect:
    - 'NotAttached: endpoint fw2-in is not attached, so it gets no packets'
    - 'NotAttached: endpoint fw2-out is not attached, so it gets no packets'
