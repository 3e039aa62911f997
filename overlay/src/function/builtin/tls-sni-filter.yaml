name: tls-sni-filter
version: "1.0.0"
abi: 2
hook: flow
description: Filters TLS connections by server name.
capabilities: [write]
config:
  - {name: allow, type: names, default: ["*"], description: Names that pass unless they are denied.}
  - {name: deny, type: names, default: [], description: Names that are blocked.}
  - {name: ports, type: integers, min: 1, max: 65535, default: [443], description: TCP ports to inspect. UDP to these ports is dropped.}
counters: [allowed, blocked]
