name: my-function
version: "0.1.0"
abi: 2
hook: flow
description: Refuses connections to one port.
capabilities: [write]
config:
  - {name: port, type: integer, min: 1, max: 65535, default: 23, description: The port to block.}
counters: [blocked]
