# A tenant with two routed networks and policies. Any source may reach `web` on TCP port 80, and only `web` may reach
# `db`, on TCP port 5432. All other IPv4 and IPv6 traffic is denied. To try it in the lab, from the repository root:
#
#   deploy/lab.sh exec fab1 -- fabricctl apply -f deploy/examples/routed.yaml --wait
#   deploy/lab.sh attach fab1 shop/web-1
#   deploy/lab.sh attach fab2 shop/client-2
#   deploy/lab.sh attach fab3 shop/db-3
#   deploy/lab.sh workload shop-web-1 -- ping -c 1 10.10.1.1
---
kind: Domain
name: shop
spec:
  description: Two tiers behind rules
  defaultPolicy: deny
---
kind: Network
domain: shop
name: front
spec:
  subnets: [10.10.1.0/24, "fd10:1::/64"]
---
kind: Network
domain: shop
name: back
spec:
  subnets: [10.10.2.0/24, "fd10:2::/64"]
---
# Each host routes its own workloads' packets. The router has 10.10.1.1, 10.10.2.1, fd10:1::1 and fd10:2::1.
kind: Router
domain: shop
name: core
spec:
  networks: [front, back]
  routes:
    # Drops traffic to unused parts of the tenant's range, even if a default route is added.
    - { prefix: 10.10.0.0/16, blackhole: true }
---
# A connection must be allowed at both ends. This example allows all egress and restricts ingress.
kind: SecurityPolicy
domain: shop
name: open
spec:
  appliesTo: {}
  egress:
    - action: allow
---
kind: SecurityPolicy
domain: shop
name: web
spec:
  appliesTo:
    matchLabels: { app: web }
  ingress:
    - action: allow
      protocol: tcp
      ports: [80]
      description: Anybody may read
---
kind: SecurityPolicy
domain: shop
name: db
spec:
  appliesTo:
    matchLabels: { app: db }
  ingress:
    - action: allow
      from:
        selector:
          matchLabels: { app: web }
      protocol: tcp
      ports: [5432]
---
kind: Endpoint
domain: shop
name: web-1
spec:
  network: front
  addresses: [10.10.1.11, "fd10:1::11"]
  labels: { app: web }
---
kind: Endpoint
domain: shop
name: client-2
spec:
  network: front
  addresses: [10.10.1.12, "fd10:1::12"]
  labels: { app: client }
---
kind: Endpoint
domain: shop
name: db-3
spec:
  network: back
  addresses: [10.10.2.13, "fd10:2::13"]
  labels: { app: db }
