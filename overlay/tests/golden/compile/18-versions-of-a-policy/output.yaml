alpha:
  domain: red, Deny
  networks:
    lan:
      segment: vni 1, mtu 1430
  rules:
  - 'apart 1 (version 1 of 2): Deny from all to anybody, Udp(0..=65535)'
  - 'apart 2 (version 1 of 2): Allow from all to anybody, Any'
  - 'same 0 (version 0 of 2): Deny to all from anybody, Udp(0..=65535)'
  - 'same 1 (version 0 of 2): Allow to all from anybody, Tcp(0..=65535)'
  - 'same 0 (version 1 of 2): Allow to all from anybody, Any'
  - 'apart 0 (version 0 of 2): Allow from all to anybody, Tcp(0..=65535)'
  - 'apart 0 (version 1 of 2): Audit from all to anybody, Any'
  - 'apart 1 (version 1 of 2): Deny from all to anybody, Udp(0..=65535)'
  - 'apart 2 (version 1 of 2): Allow from all to anybody, Any'
  ports:
    web:
      port: lan, vni 1, 02:00:00:00:00:01
      addresses:
      - 10.0.0.5/24
      at: interface tap0
  stations:
    vni 1, 02:00:00:00:00:01:
      of: web, here
      addresses:
      - 10.0.0.5
      - fe80::ff:fe00:1
  hosts: {}
  conditions:
    SecurityPolicy apart:
    - 'Conflict: 2 versions were written at the same time: it denies what any of them denies and allows only what all allow; apply it again to resolve this'
    SecurityPolicy same:
    - 'Conflict: 2 versions were written at the same time: it denies what any of them denies and allows only what all allow; apply it again to resolve this'
