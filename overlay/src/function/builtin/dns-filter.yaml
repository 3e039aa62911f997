name: dns-filter
version: "1.0.0"
abi: 2
hook: flow
description: Filters DNS queries to port 53 by name.
capabilities: [write]
config:
  - {name: allow, type: names, default: ["*"], description: Names that pass unless they are denied.}
  - {name: deny, type: names, default: [], description: Names that are blocked.}
counters: [allowed, blocked]
