name: dscp-mark
version: "1.0.0"
abi: 2
hook: packet
description: Sets the DSCP of IP packets.
capabilities: [write]
config:
  - {name: dscp, type: integer, min: 0, max: 63, description: The code point to set.}
  - {name: sent, type: boolean, default: true, description: Whether it applies to the packets that the endpoint sends.}
  - {name: received, type: boolean, default: true, description: Whether it applies to the packets that the endpoint receives.}
