# Two tenants, red and blue, with identical subnets and workload addresses.
# deploy/lab.sh attaches an endpoint whose name ends in -K on host fabK.
# 10.0.0.99 exists only in blue, so it must be unreachable from red.
---
kind: Domain
name: red
spec:
  description: Demo tenant red
  defaultPolicy: allow
---
kind: Network
domain: red
name: lan
spec:
  subnets: [10.0.0.0/24, "fd00::/64"]
---
kind: Endpoint
domain: red
name: web-1
spec:
  network: lan
  addresses: [10.0.0.11, "fd00::11"]
  labels: { app: web }
---
kind: Endpoint
domain: red
name: web-2
spec:
  network: lan
  addresses: [10.0.0.12, "fd00::12"]
  labels: { app: web }
---
kind: Endpoint
domain: red
name: web-3
spec:
  network: lan
  addresses: [10.0.0.13, "fd00::13"]
  labels: { app: web }
---
kind: Domain
name: blue
spec:
  description: Demo tenant blue
  defaultPolicy: allow
---
kind: Network
domain: blue
name: lan
spec:
  subnets: [10.0.0.0/24, "fd00::/64"]
---
kind: Endpoint
domain: blue
name: web-1
spec:
  network: lan
  addresses: [10.0.0.11, "fd00::11"]
  labels: { app: web }
---
kind: Endpoint
domain: blue
name: web-2
spec:
  network: lan
  addresses: [10.0.0.12, "fd00::12"]
  labels: { app: web }
---
kind: Endpoint
domain: blue
name: web-3
spec:
  network: lan
  addresses: [10.0.0.13, "fd00::13"]
  labels: { app: web }
---
kind: Endpoint
domain: blue
name: db-1
spec:
  network: lan
  addresses: [10.0.0.99, "fd00::99"]
  labels: { app: db }
