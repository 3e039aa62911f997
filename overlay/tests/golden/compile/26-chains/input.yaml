# `guard` applies to web in both directions, and `inspect` only to its ingress. The function `missing` does not exist, and
# the appliance's second instance is not attached.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
  beta: {ipv4: 192.0.2.2}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {}}
  - {stamp: 2, kind: Network, domain: red, name: front, spec: {subnets: [10.0.1.0/24], vni: 1}}
  - {stamp: 4, kind: Endpoint, domain: red, name: web, spec: {network: front, mac: '02:00:00:00:00:01', addresses: [10.0.1.5], labels: {app: web}}}
  - {stamp: 4, kind: Endpoint, domain: red, name: ids, spec: {network: front, mac: '02:00:00:00:00:02', addresses: [10.0.1.6]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: fw1-in, spec: {network: front, mac: '02:00:00:00:00:03', addresses: [10.0.1.7]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: fw1-out, spec: {network: front, mac: '02:00:00:00:00:04', addresses: [10.0.1.8]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: fw2-in, spec: {network: front, mac: '02:00:00:00:00:05', addresses: [10.0.1.9]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: fw2-out, spec: {network: front, mac: '02:00:00:00:00:06', addresses: [10.0.1.10]}}
  - stamp: 5
    kind: Chain
    domain: red
    name: guard
    spec:
      appliesTo: {matchLabels: {app: web}}
      steps:
        - {function: builtin/dns-filter, config: {deny: [ads.example, spam.example]}, timeBudget: 50us}
        - {function: missing, failMode: open}
  - stamp: 6
    kind: Chain
    domain: red
    name: inspect
    spec:
      appliesTo: {matchLabels: {app: web}}
      direction: ingress
      steps:
        - {function: builtin/mirror, mirrorTo: ids}
        - appliance: {instances: [{in: fw1-in, out: fw1-out}, {in: fw2-in, out: fw2-out}], healthCheck: true}
attachments:
  - {endpoint: web, host: alpha, interface: tap0}
  - {endpoint: ids, host: beta, interface: tap0}
  - {endpoint: fw1-in, host: beta, interface: tap1}
  - {endpoint: fw1-out, host: beta, interface: tap2}
