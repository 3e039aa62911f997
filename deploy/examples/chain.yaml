# Blocks one HTTPS name for every workload of the domain in outside.yaml. `deploy/lab.sh up` applies it.
---
kind: Chain
domain: green
name: https
spec:
  appliesTo: {}
  direction: egress
  steps:
    - function: builtin/tls-sni-filter
      config: { deny: [ads.example] }
