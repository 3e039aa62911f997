# A domain with every kind that the topology draws.
---
{ kind: Domain, name: shop, spec: { defaultPolicy: allow } }
---
{ kind: Network, domain: shop, name: front, spec: { subnets: [10.1.0.0/24] } }
---
{ kind: Network, domain: shop, name: back, spec: { subnets: [10.1.1.0/24] } }
---
{ kind: Router, domain: shop, name: core, spec: { networks: [front, back] } }
---
{ kind: Endpoint, domain: shop, name: web-1, spec: { network: front, addresses: [10.1.0.11], labels: { app: web } } }
---
{ kind: Endpoint, domain: shop, name: web-2, spec: { network: front, addresses: [10.1.0.12], labels: { app: web } } }
---
{ kind: Endpoint, domain: shop, name: db, spec: { network: back, addresses: [10.1.1.11], labels: { app: db } } }
---
{ kind: Endpoint, domain: shop, name: backup, spec: { network: back, addresses: [10.1.1.12] } }
---
{ kind: FloatingIP, domain: shop, name: preview, spec: { gateway: out, address: 203.0.113.34, endpoint: web-2 } }
---
kind: Gateway
domain: shop
name: out
spec:
  router: core
  mode: nat
  nodes: [fab2]
  interface: ext0
  nextHops: [203.0.113.1]
  snatAddresses: [203.0.113.11]
  addressPool: [203.0.113.32/28]
---
kind: LoadBalancer
domain: shop
name: web
spec:
  addresses: [203.0.113.33]
  ports: [{ protocol: tcp, port: 80 }]
  backends: { selector: { matchLabels: { app: web } } }
---
kind: SecurityPolicy
domain: shop
name: db
spec:
  appliesTo: { matchLabels: { app: db } }
  ingress:
    - { action: allow, protocol: tcp, ports: ["5432"] }
    - { action: deny }
