# The domain of a Kubernetes cluster. fabric-kube adds the host ports, load balancers and policies, and the CNI plugin the pods.
# `deploy/lab.sh kubernetes` applies it. There, ext0 connects fab1 and fab2 to an outside machine with the next hops' addresses.
---
kind: Domain
name: k8s
spec:
  description: A Kubernetes cluster, and machines beside it
---
kind: Network
domain: k8s
name: pods
spec:
  subnets: [10.244.0.0/16, "fd00:244::/64"]
---
# The API server's --service-cluster-ip-range. Kubernetes allocates these addresses, beginning with the first.
kind: Network
domain: k8s
name: services
spec:
  subnets: [10.96.0.0/16, "fd00:96::/112"]
  allocateAddresses: false
  routerAddresses: [10.96.0.0, "fd00:96::"]
---
kind: Network
domain: k8s
name: machines
spec:
  subnets: [10.50.0.0/24, "fd00:50::/64"]
---
kind: Router
domain: k8s
name: core
spec:
  networks: [pods, services, machines]
---
# Services of type LoadBalancer get their addresses from the pool.
kind: Gateway
domain: k8s
name: out
spec:
  router: core
  mode: nat
  nodes: [fab1, fab2]
  interface: ext0
  nextHops: [203.0.113.1, "2001:db8:e::1"]
  snatAddresses: [203.0.113.11, "2001:db8:e::11"]
  addressPool: [203.0.113.32/28, "2001:db8:e::20/124"]
---
# The domain denies by default, so endpoints outside Kubernetes need a policy of their own.
kind: SecurityPolicy
domain: k8s
name: machines
spec:
  appliesTo:
    matchLabels: { role: machine }
    # This policy comes before all NetworkPolicies, so a pod must not get it by choosing the same label.
    matchExpressions: [{ key: kube.fabric/node, operator: DoesNotExist }]
  ingress: [{ action: allow }]
  egress: [{ action: allow }]
---
kind: Endpoint
domain: k8s
name: office
spec:
  network: machines
  addresses: [10.50.0.11, "fd00:50::11"]
  labels: { role: machine }
---
kind: Endpoint
domain: k8s
name: guest
spec:
  network: machines
  addresses: [10.50.0.12, "fd00:50::12"]
  labels: { role: machine }
