# A tenant behind a gateway that announces its addresses by BGP, on a network that EVPN stretches to a switch.
# `deploy/lab.sh bgp` applies it. There, the switch has the address 192.0.2.201, and its machines 10.1.0.201 and 10.1.0.202.
---
kind: Domain
name: orange
spec:
  description: Demo tenant in a routed data centre
  defaultPolicy: allow
---
kind: Network
domain: orange
name: lan
spec:
  subnets: [10.1.0.0/24, "fd01::/64"]
  vni: 4711
  evpn:
    vteps: [192.0.2.200/29]
    accept: [10.1.0.192/26, "fd01::200/120"]
---
kind: Router
domain: orange
name: core
spec:
  networks: [lan]
---
kind: Gateway
domain: orange
name: out
spec:
  router: core
  mode: nat
  nodes: [fab1, fab2]
  bgp: {}
  snatAddresses: [203.0.113.130]
  addressPool: [203.0.113.144/28]
---
kind: LoadBalancer
domain: orange
name: web
spec:
  addresses: [203.0.113.150]
  ports: [{ protocol: tcp, port: 80 }]
  backends: { selector: { matchLabels: { app: web } } }
---
kind: Endpoint
domain: orange
name: web-2
spec:
  network: lan
  addresses: [10.1.0.12, "fd01::12"]
  labels: { app: web }
---
kind: Endpoint
domain: orange
name: web-3
spec:
  network: lan
  addresses: [10.1.0.13, "fd01::13"]
  labels: { app: web }
