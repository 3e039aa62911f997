# A tenant whose traffic between hosts is always encrypted.
# deploy/lab.sh attaches an endpoint whose name ends in -K on host fabK.
---
kind: Domain
name: purple
spec:
  description: Demo tenant purple
  defaultPolicy: allow
  encryption: required
---
kind: Network
domain: purple
name: lan
spec:
  subnets: [10.0.0.0/24, "fd00::/64"]
---
kind: Endpoint
domain: purple
name: web-1
spec:
  network: lan
  addresses: [10.0.0.11, "fd00::11"]
---
kind: Endpoint
domain: purple
name: web-2
spec:
  network: lan
  addresses: [10.0.0.12, "fd00::12"]
