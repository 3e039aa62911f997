alpha:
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
    Endpoint address-twin:
    - 'DuplicateAddress: 10.0.0.5 is also used by the older endpoint web: its traffic is dropped; change spec.addresses of one of them, and also in the guest if it is a VM'
    Endpoint web-mac-twin:
    - 'DuplicateMac: 02:00:00:00:00:01 is also used by the older endpoint web: its traffic is dropped; change spec.mac of one of them, and also in the guest if it is a VM'
beta:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint address-twin:
    - 'DuplicateAddress: 10.0.0.5 is also used by the older endpoint web: its traffic is dropped; change spec.addresses of one of them, and also in the guest if it is a VM'
    Endpoint web-mac-twin:
    - 'DuplicateMac: 02:00:00:00:00:01 is also used by the older endpoint web: its traffic is dropped; change spec.mac of one of them, and also in the guest if it is a VM'
gamma:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint address-twin:
    - 'DuplicateAddress: 10.0.0.5 is also used by the older endpoint web: its traffic is dropped; change spec.addresses of one of them, and also in the guest if it is a VM'
    Endpoint web-mac-twin:
    - 'DuplicateMac: 02:00:00:00:00:01 is also used by the older endpoint web: its traffic is dropped; change spec.mac of one of them, and also in the guest if it is a VM'
