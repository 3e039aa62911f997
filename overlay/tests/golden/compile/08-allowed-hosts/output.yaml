alpha:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint web:
    - 'HostNotAllowed: node alpha2222222 claims this endpoint, but spec.allowedHosts does not name that node'
beta:
  domain: red, Allow
  networks:
    lan:
      segment: vni 7, mtu 1430
  ports:
    web:
      port: lan, vni 7, 02:00:00:00:00:01
      addresses:
      - 10.0.0.5/24
      - fd00::5/64
      at: interface tap0
  stations:
    vni 7, 02:00:00:00:00:01:
      of: web, here
      addresses:
      - 10.0.0.5
      - fd00::5
      - fe80::ff:fe00:1
  hosts: {}
  conditions:
    Endpoint web:
    - 'HostNotAllowed: node alpha2222222 claims this endpoint, but spec.allowedHosts does not name that node'
gamma:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint web:
    - 'HostNotAllowed: node alpha2222222 claims this endpoint, but spec.allowedHosts does not name that node'
