{ kind: Domain, name: bench, spec: { defaultPolicy: deny } }
---
{ kind: Network, domain: bench, name: net1, spec: { subnets: [10.10.1.0/24] } }
---
{ kind: Network, domain: bench, name: net2, spec: { subnets: [10.10.2.0/24] } }
---
{ kind: Router, domain: bench, name: core, spec: { networks: [net1, net2] } }
---
{ kind: SecurityPolicy, domain: bench, name: out, spec: { appliesTo: {}, egress: [{ action: allow }] } }
---
kind: SecurityPolicy
domain: bench
name: server
spec:
  appliesTo: { matchLabels: { app: server } }
  ingress:
    - { action: allow, from: { selector: { matchLabels: { app: client } } }, protocol: tcp, ports: ["5000-5015"] }
    - { action: allow, from: { selector: { matchLabels: { app: client } } }, protocol: udp, ports: ["5000-5015"] }
---
{ kind: Endpoint, domain: bench, name: w1, spec: { network: net1, addresses: [10.10.1.11], labels: { app: client } } }
---
{ kind: Endpoint, domain: bench, name: w2, spec: { network: net2, addresses: [10.10.2.12], labels: { app: server } } }
