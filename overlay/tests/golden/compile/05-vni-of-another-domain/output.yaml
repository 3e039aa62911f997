alpha:
  domain: blue, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Network lan:
    - 'VniConflict: VNI 7 belongs to network red/lan, which is older: its traffic is dropped; apply this network again without spec.vni to give it another one'
    Endpoint web:
    - 'NetworkDenied: its network lan is not applied'
beta:
  domain: blue, Allow
  networks:
    wan:
      segment: vni 8, mtu 1430
  ports:
    cache:
      port: wan, vni 8, 02:00:00:00:00:03
      addresses:
      - 10.1.0.5/24
      at: interface tap0
  stations:
    vni 8, 02:00:00:00:00:03:
      of: cache, here
      addresses:
      - 10.1.0.5
      - fe80::ff:fe00:3
  hosts: {}
  conditions:
    Network lan:
    - 'VniConflict: VNI 7 belongs to network red/lan, which is older: its traffic is dropped; apply this network again without spec.vni to give it another one'
    Endpoint web:
    - 'NetworkDenied: its network lan is not applied'
gamma:
  domain: blue, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Network lan:
    - 'VniConflict: VNI 7 belongs to network red/lan, which is older: its traffic is dropped; apply this network again without spec.vni to give it another one'
    Endpoint web:
    - 'NetworkDenied: its network lan is not applied'
