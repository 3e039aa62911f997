alpha:
  domain: red, Allow
  networks:
    lan:
      segment: vni 7, mtu 1430
  ports:
    odd:
      port: lan, vni 7, 02:00:00:00:00:04
      addresses:
      - 10.0.0.4/24
      at: interface tap1
  stations:
    vni 7, 02:00:00:00:00:04:
      of: odd, here
      addresses:
      - 10.0.0.4
      - fe80::ff:fe00:4
  hosts: {}
  conditions:
    Endpoint odd:
    - 'AddressMissing: it has no address in fd00::/64; apply it again to give it one'
    - 'AddressOutside: 10.1.0.5 is in no subnet of network lan: it is not used; change spec.addresses, and also in the guest if it is a VM'
    - 'AddressUnusable: 10.0.0.1 is the router address of its subnet (10.0.0.0/24): it is not used; change spec.addresses, and also in the guest if it is a VM'
    Endpoint orphan:
    - 'NoNetwork: there is no network gone; apply it, or delete this endpoint'
    Endpoint unfilled:
    - 'NoMac: it has no MAC address; apply it again to give it one'
beta:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint odd:
    - 'AddressMissing: it has no address in fd00::/64; apply it again to give it one'
    - 'AddressOutside: 10.1.0.5 is in no subnet of network lan: it is not used; change spec.addresses, and also in the guest if it is a VM'
    - 'AddressUnusable: 10.0.0.1 is the router address of its subnet (10.0.0.0/24): it is not used; change spec.addresses, and also in the guest if it is a VM'
    Endpoint orphan:
    - 'NoNetwork: there is no network gone; apply it, or delete this endpoint'
    Endpoint unfilled:
    - 'NoMac: it has no MAC address; apply it again to give it one'
gamma:
  domain: red, Allow
  networks: {}
  ports: {}
  stations: {}
  hosts: {}
  conditions:
    Endpoint odd:
    - 'AddressMissing: it has no address in fd00::/64; apply it again to give it one'
    - 'AddressOutside: 10.1.0.5 is in no subnet of network lan: it is not used; change spec.addresses, and also in the guest if it is a VM'
    - 'AddressUnusable: 10.0.0.1 is the router address of its subnet (10.0.0.0/24): it is not used; change spec.addresses, and also in the guest if it is a VM'
    Endpoint orphan:
    - 'NoNetwork: there is no network gone; apply it, or delete this endpoint'
    Endpoint unfilled:
    - 'NoMac: it has no MAC address; apply it again to give it one'
