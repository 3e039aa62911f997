# A web server on the site's VLAN 120, which only one of the VLAN's machines may use. `deploy/lab.sh vlan` applies it.
---
kind: Domain
name: campus
---
kind: Network
domain: campus
name: lan
spec:
  subnets: [10.120.0.0/24]
  provider: { name: physnet1, vlan: 120 }
---
kind: Endpoint
domain: campus
name: web
spec:
  network: lan
  mac: "52:54:00:00:01:20"
  addresses: [10.120.0.11]
  binding: { interface: campus-web }
---
kind: SecurityPolicy
domain: campus
name: web
spec:
  appliesTo: {}
  ingress:
    - { action: allow, from: { cidrs: [10.120.0.201/32] }, ports: [80/tcp] }
