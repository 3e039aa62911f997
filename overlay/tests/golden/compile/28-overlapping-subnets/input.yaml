# Equal subnets in a network without a router, and behind two routers. Concurrent writes gave one router both `twin` and `clash`.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {defaultPolicy: allow}}
  - {stamp: 2, kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}
  - {stamp: 2, kind: Network, domain: red, name: apart, spec: {subnets: [10.1.0.0/24, 10.2.0.0/24], unroutedSubnets: [10.2.0.0/24], vni: 8}}
  - {stamp: 3, kind: Network, domain: red, name: twin, spec: {subnets: [10.0.0.0/24], vni: 9}}
  - {stamp: 4, kind: Network, domain: red, name: clash, spec: {subnets: [10.0.0.128/25], vni: 10}}
  - {stamp: 5, kind: Network, domain: red, name: alone, spec: {subnets: [10.0.0.0/16], vni: 11}}
  - {stamp: 6, kind: Router, domain: red, name: first, spec: {networks: [lan]}}
  - {stamp: 6, kind: Router, domain: red, name: second, spec: {networks: [apart, twin, clash]}}
  - {stamp: 7, kind: Endpoint, domain: red, name: a, spec: {network: lan, mac: '02:00:00:00:00:04', addresses: [10.0.0.4]}}
  - {stamp: 7, kind: Endpoint, domain: red, name: b, spec: {network: twin, mac: '02:00:00:00:00:04', addresses: [10.0.0.4]}}
  - {stamp: 7, kind: Endpoint, domain: red, name: c, spec: {network: alone, mac: '02:00:00:00:00:04', addresses: [10.0.0.4]}}
attachments:
  - {endpoint: a, host: alpha, counter: 1, interface: tap0}
  - {endpoint: b, host: alpha, counter: 1, interface: tap1}
  - {endpoint: c, host: alpha, counter: 1, interface: tap2}
