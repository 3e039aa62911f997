# Workload N runs on host N. Host 1 is the gateway node.
---
{ kind: Domain, name: nics, spec: { defaultPolicy: allow } }
---
{ kind: Network, domain: nics, name: lan, spec: { subnets: [10.0.0.0/24, "fd00::/64"] } }
---
{ kind: Router, domain: nics, name: core, spec: { networks: [lan] } }
---
kind: Gateway
domain: nics
name: out
spec:
  router: core
  mode: nat
  nodes: [host1]
  interface: eth1
  nextHops: [203.0.113.1, "2001:db8::1"]
  snatAddresses: [203.0.113.10, "2001:db8::10"]
---
{ kind: Endpoint, domain: nics, name: web-1, spec: { network: lan, addresses: [10.0.0.11, "fd00::11"] } }
---
{ kind: Endpoint, domain: nics, name: web-2, spec: { network: lan, addresses: [10.0.0.12, "fd00::12"] } }
