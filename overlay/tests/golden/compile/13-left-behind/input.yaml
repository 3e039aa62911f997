# What concurrent writes left: an endpoint without its network, addresses without their subnet, a missing IPv6 address.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
  beta: {ipv4: 192.0.2.2}
  gamma: {ipv4: 192.0.2.3}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {defaultPolicy: allow}}
  - {stamp: 2, kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24, 'fd00::/64'], vni: 7}}
  - {stamp: 4, kind: Endpoint, domain: red, name: orphan, spec: {network: gone, mac: '02:00:00:00:00:03', addresses: [10.1.0.5]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: odd, spec: {network: lan, mac: '02:00:00:00:00:04', addresses: [10.1.0.5, 10.0.0.1, 10.0.0.4]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: unfilled, spec: {network: lan, addresses: [10.0.0.14, 'fd00::14']}}
attachments:
  - {endpoint: orphan, host: alpha, counter: 1, interface: tap0}
  - {endpoint: odd, host: alpha, counter: 1, interface: tap1}
  - {endpoint: unfilled, host: alpha, counter: 1, interface: tap2}
