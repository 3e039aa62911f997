# An editor has written the Domain concurrently with an admin, and has made web and db an appliance's ports. The stricter
# version decides, and the protected chain still applies.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {encryption: required}}
  - {stamp: 2, kind: Domain, name: red, spec: {description: later}}
  - {stamp: 2, kind: Network, domain: red, name: lan, spec: {subnets: [10.0.1.0/24], vni: 1}}
  - {stamp: 4, kind: Endpoint, domain: red, name: web, spec: {network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.1.5]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: db, spec: {network: lan, mac: '02:00:00:00:00:02', addresses: [10.0.1.6]}}
  - stamp: 5
    kind: Chain
    domain: red
    name: guard
    spec: {protected: true, appliesTo: {}, steps: [{function: builtin/dscp-mark, config: {dscp: 8}}]}
  - {stamp: 6, kind: Chain, domain: red, name: own, spec: {appliesTo: {}, steps: [{appliance: {instances: [{in: web, out: db}]}}]}}
attachments:
  - {endpoint: web, host: alpha, interface: tap0}
  - {endpoint: db, host: alpha, interface: tap1}
