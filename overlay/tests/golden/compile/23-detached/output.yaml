alpha:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint app:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Endpoint web:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
beta:
  domain: red, Allow
  networks:
    lan:
      segment: vni 7, mtu 1430
      members:
      - gamma
  ports:
    db:
      port: lan, vni 7, 02:00:00:00:00:02
      addresses:
      - 10.0.0.6/24
      at: interface tap1
  stations:
    vni 7, 02:00:00:00:00:02:
      of: db, here
      addresses:
      - 10.0.0.6
      - fe80::ff:fe00:2
    vni 7, 02:00:00:00:00:04:
      of: api, gamma
      addresses:
      - 10.0.0.8
      - fe80::ff:fe00:4
  hosts:
    gamma:
    - 192.0.2.3
  conditions:
    Endpoint app:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Endpoint web:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
gamma:
  domain: red, Allow
  networks:
    lan:
      segment: vni 7, mtu 1430
      members:
      - beta
  ports:
    api:
      port: lan, vni 7, 02:00:00:00:00:04
      addresses:
      - 10.0.0.8/24
      at: interface tap3
  stations:
    vni 7, 02:00:00:00:00:02:
      of: db, beta
      addresses:
      - 10.0.0.6
      - fe80::ff:fe00:2
    vni 7, 02:00:00:00:00:04:
      of: api, here
      addresses:
      - 10.0.0.8
      - fe80::ff:fe00:4
  hosts:
    beta:
    - 192.0.2.2
  conditions:
    Endpoint app:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
    Endpoint web:
    - 'NotAttached: it is not attached to any host; attach it with `fabricctl endpoint attach`'
