name: mirror
version: "1.0.0"
abi: 2
hook: packet
description: Copies IP packets to another endpoint.
capabilities: [mirror]
config:
  - {name: sample, type: integer, min: 1, max: 1000000, default: 1, description: Copies one in this many at random.}
