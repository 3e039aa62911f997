# What endpoints may send from besides their own: prefixes inside and outside of the network's subnets, wider ones. The older
# of two holds a prefix that both may send from; nobody has another's own address or, within a subnet, the gateway's.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {defaultPolicy: allow}}
  - {stamp: 2, kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 1}}
  - {stamp: 3, kind: Endpoint, domain: red, name: old, spec: {network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.0.5], allowedAddresses: [10.0.0.128/25, 10.0.0.6, 172.16.0.0/12, 0.0.0.0/0]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: young, spec: {network: lan, mac: '02:00:00:00:00:02', addresses: [10.0.0.6], allowedAddresses: [10.0.0.128/25, 10.0.0.1, 10.0.0.0/24, 10.0.0.0/29, 10.0.0.9]}}
attachments:
  - {endpoint: old, host: alpha, interface: tap0}
  - {endpoint: young, host: alpha, interface: tap1}
