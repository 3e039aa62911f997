# A tenant that reaches the outside through a NAT gateway, and offers two web servers to it through a load balancer.
# `deploy/lab.sh up` applies it. There, ext0 connects fab1 and fab2 to an outside machine with the address 203.0.113.1.
---
kind: Domain
name: green
spec:
  description: Demo tenant with outside access
  defaultPolicy: allow
---
kind: Network
domain: green
name: lan
spec:
  subnets: [10.0.0.0/24]
---
kind: Router
domain: green
name: core
spec:
  networks: [lan]
---
kind: Gateway
domain: green
name: out
spec:
  router: core
  mode: nat
  nodes: [fab1, fab2]
  interface: ext0
  nextHops: [203.0.113.1]
  snatAddresses: [203.0.113.10]
  addressPool: [203.0.113.16/28]
---
kind: LoadBalancer
domain: green
name: web
spec:
  addresses: [10.0.0.100, 203.0.113.20]
  ports: [{ protocol: tcp, port: 80 }]
  backends: { selector: { matchLabels: { app: web } } }
  healthCheck: { type: http, interval: 1s }
---
kind: Endpoint
domain: green
name: web-2
spec:
  network: lan
  addresses: [10.0.0.12]
  labels: { app: web }
---
kind: Endpoint
domain: green
name: web-3
spec:
  network: lan
  addresses: [10.0.0.13]
  labels: { app: web }
---
kind: Endpoint
domain: green
name: job-1
spec:
  network: lan
  addresses: [10.0.0.11]
