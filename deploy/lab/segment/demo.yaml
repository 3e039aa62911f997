# A three-tier application in an open domain that records its traffic. `deploy/lab.sh segment` applies it.
---
{ kind: Domain, name: shop, spec: { defaultPolicy: allow, trafficHistory: 14d } }
---
kind: Network
domain: shop
name: lan
spec: { subnets: [10.30.0.0/24], dns: { enabled: true, forwarders: [192.0.2.53] } }
---
{ kind: Router, domain: shop, name: core, spec: { networks: [lan] } }
---
kind: Gateway
domain: shop
name: out
spec:
  router: core
  mode: nat
  nodes: [fab1]
  interface: ext0
  nextHops: [203.0.113.1]
  snatAddresses: [203.0.113.40]
  addressPool: [203.0.113.41/32]
---
{ kind: FloatingIP, domain: shop, name: web, spec: { gateway: out, address: 203.0.113.41, endpoint: web } }
---
{ kind: Endpoint, domain: shop, name: web, spec: { network: lan, addresses: [10.30.0.11], labels: { app: web } } }
---
{ kind: Endpoint, domain: shop, name: api, spec: { network: lan, addresses: [10.30.0.12], labels: { app: api } } }
---
{ kind: Endpoint, domain: shop, name: db, spec: { network: lan, addresses: [10.30.0.13], labels: { app: db } } }
