---
{ kind: Domain, name: shop, spec: { defaultPolicy: allow } }
---
kind: Network
domain: shop
name: front
spec:
  subnets: [10.1.0.0/24, "fd01::/64"]
  vni: 4711
  evpn: { vteps: [192.0.2.4], accept: [10.1.0.128/25] }
---
{ kind: Router, domain: shop, name: core, spec: { networks: [front] } }
---
{ kind: Endpoint, domain: shop, name: web, spec: { network: front, addresses: [10.1.0.11, "fd01::11"] } }
---
kind: Gateway
domain: shop
name: out
spec:
  router: core
  mode: nat
  nodes: [host1, host2]
  bgp: {}
  snatAddresses: [203.0.113.10, "2001:db8:2::10"]
  addressPool: [203.0.113.16/28]
---
{ kind: FloatingIP, domain: shop, name: web, spec: { gateway: out, address: 203.0.113.17, endpoint: web } }
