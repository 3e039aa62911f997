# Concurrent writes gave VLAN 120 to two networks, and the older one keeps it. Another provider's VLAN 120 is unrelated.
domain: blue
hosts:
  alpha: {ipv4: 192.0.2.1}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {}}
  - {stamp: 2, kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 6, provider: {name: physnet1, vlan: 120}}}
  - {stamp: 1, kind: Domain, name: blue, spec: {}}
  - {stamp: 9, kind: Network, domain: blue, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7, provider: {name: physnet1, vlan: 120}}}
  - {stamp: 9, kind: Network, domain: blue, name: wan, spec: {subnets: [10.1.0.0/24], vni: 8, provider: {name: physnet2, vlan: 120}}}
  - {stamp: 9, kind: Endpoint, domain: blue, name: web, spec: {network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.0.5]}}
  - {stamp: 9, kind: Endpoint, domain: blue, name: cache, spec: {network: wan, mac: '02:00:00:00:00:03', addresses: [10.1.0.5]}}
attachments:
  - {endpoint: web, host: alpha, counter: 1, interface: tap0}
  - {endpoint: cache, host: alpha, counter: 1, interface: tap1}
