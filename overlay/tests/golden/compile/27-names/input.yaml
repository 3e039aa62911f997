# Only front has a resolver, so only alpha needs names. It gets those of the whole domain: db, which is in a network that
# alpha does not have, and spare, which is not attached.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
  beta: {ipv4: 192.0.2.2}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {}}
  - stamp: 2
    kind: Network
    domain: red
    name: front
    spec: {subnets: [10.0.1.0/24, 'fd00:1::/64'], vni: 1, dns: {records: [{name: mail, type: A, value: 192.0.2.25}]}}
  - {stamp: 2, kind: Network, domain: red, name: back, spec: {subnets: [10.0.2.0/24], vni: 2}}
  - {stamp: 3, kind: Router, domain: red, name: core, spec: {networks: [front]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: web, spec: {network: front, mac: '02:00:00:00:00:01', addresses: [10.0.1.5, 'fd00:1::5'], aliases: [www]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: db, spec: {network: back, mac: '02:00:00:00:00:02', addresses: [10.0.2.5]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: spare, spec: {network: back, mac: '02:00:00:00:00:03', addresses: [10.0.2.6]}}
attachments:
  - {endpoint: web, host: alpha, interface: tap0}
  - {endpoint: db, host: beta, interface: tap0}
