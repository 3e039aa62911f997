# The optional fields that the examples leave out. record.sh applies it; add the fields of each new cluster version.
---
kind: Domain
name: newest
spec:
  defaultPolicy: allow
  encryption: required
  owner: terraform
  quota: { networks: 20, endpoints: 500, rules: 2000, loadBalancerPorts: 200, floatingIPs: 5, connections: 50000 }
---
kind: Network
domain: newest
name: lan
spec:
  owner: terraform
  subnets: [10.7.0.0/24, "fd07::/64", 10.8.0.0/24]
  routerAddresses: [10.7.0.254]
  allocationRanges: [10.7.0.128-10.7.0.199]
  unroutedSubnets: [10.8.0.0/24]
  metadata: { enabled: true, address: 198.51.100.254, proxy: "http://192.0.2.10:8775" }
  dhcp: { defaultRoute: false, routes: [{ prefix: 10.9.0.0/16, via: 10.7.0.11 }], subnets: [10.7.0.0/24, "fd07::/64"], slaac: true }
---
{ kind: Network, domain: newest, name: twin, spec: { subnets: [10.7.0.0/24], allocateAddresses: false } }
---
{ kind: Router, domain: newest, name: core, spec: { networks: [lan], owner: terraform } }
---
kind: Endpoint
domain: newest
name: web
spec:
  owner: terraform
  network: lan
  addresses: [10.7.0.11]
  allowedAddresses: [10.7.0.100]
  aliases: [www, shop.example.org]
  binding: { node: host-1, interface: tap7, standbyNode: host-2 }
  metadata: { sshKeys: ["ssh-ed25519 AAAAC3Nza ann@laptop"], userData: "#cloud-config\n", proxyHeaders: { X-Instance-ID: i-1 } }
---
kind: Endpoint
domain: newest
name: host-1
spec: { network: lan, addresses: [10.7.0.12, 10.8.0.12], allowedAddresses: [192.0.2.1], binding: { node: host-1, host: true } }
---
kind: SecurityPolicy
domain: newest
name: guard
spec:
  description: Büro
  protected: true
  owner: terraform
  appliesTo: {}
  egress: [{ action: reject, to: { cidrs: [10.0.0.0/8], except: [10.7.0.0/16] } }]
---
kind: Chain
domain: newest
name: guard
spec:
  protected: true
  owner: terraform
  appliesTo: { matchLabels: { tier: slow } }
  steps: [{ function: builtin/rate-limit, config: { bitsPerSecond: 50000000 } }]
---
kind: Gateway
domain: newest
name: out
spec:
  owner: terraform
  router: core
  mode: nat
  nodes: [host-2]
  bgp: {}
  snatAddresses: [198.51.100.10]
  poolAddresses: [198.51.100.77]
---
kind: FloatingIP
domain: newest
name: virtual
spec: { gateway: out, address: 198.51.100.77, innerAddress: 10.7.0.100, owner: terraform }
---
kind: LoadBalancer
domain: newest
name: web
spec:
  owner: terraform
  network: lan
  addresses: [10.7.0.200]
  ports: [{ port: 80, nodePort: 30080 }]
  backends: { addresses: [10.7.0.11], sameHost: true }
---
{ kind: Domain, name: metal, spec: {} }
---
kind: Network
domain: metal
name: lan
spec:
  subnets: [10.0.0.0/24]
  vni: 4711
  evpn: { vteps: [192.0.2.200/29], accept: [10.0.0.208/29], labels: { zone: metal } }
