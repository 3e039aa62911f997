---
{ kind: Domain, name: red, spec: { defaultPolicy: allow } }
---
{ kind: Network, domain: red, name: vms, spec: { subnets: [10.1.0.0/24], dhcp: true, dns: true } }
---
{ kind: Endpoint, domain: red, name: client, spec: { network: vms, addresses: [10.1.0.10] } }
---
kind: Endpoint
domain: red
name: vm-1
spec: { network: vms, mac: "52:54:00:00:00:01", addresses: [10.1.0.11], binding: { interface: red-vm-1 } }
