# VLAN 120 is also on the hosts' VLAN devices. Only Fabric uses VLANs 121 and 30, so the NICs' filters do not list them.
---
{ kind: Domain, name: bond, spec: { defaultPolicy: allow } }
---
kind: Network
domain: bond
name: shared
spec: { subnets: [10.120.0.0/24], provider: { name: physnet1, vlan: 120 } }
---
kind: Network
domain: bond
name: vlan
spec: { subnets: [10.121.0.0/24, "fd00:121::/64"], provider: { name: physnet1, vlan: 121 } }
---
{ kind: Network, domain: bond, name: overlay, spec: { subnets: [10.0.0.0/24, "fd00::/64"] } }
---
{ kind: Router, domain: bond, name: core, spec: { networks: [overlay] } }
---
kind: Gateway
domain: bond
name: out
spec:
  router: core
  mode: nat
  nodes: [host1]
  interface: bond0
  vlan: 30
  nextHops: [10.30.0.3, "fd00:30::3"]
  snatAddresses: [10.30.0.10, "fd00:30::10"]
---
{ kind: Endpoint, domain: bond, name: shared-1, spec: { network: shared, addresses: [10.120.0.11] } }
---
kind: Endpoint
domain: bond
name: vlan-1
spec: { network: vlan, mac: "02:00:00:01:21:11", addresses: [10.121.0.11, "fd00:121::11"] }
---
{ kind: Endpoint, domain: bond, name: vlan-2, spec: { network: vlan, addresses: [10.121.0.12, "fd00:121::12"] } }
---
{ kind: Endpoint, domain: bond, name: overlay-1, spec: { network: overlay, addresses: [10.0.0.11, "fd00::11"] } }
---
{ kind: Endpoint, domain: bond, name: overlay-2, spec: { network: overlay, addresses: [10.0.0.12, "fd00::12"] } }
