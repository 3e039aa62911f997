name: stamp
version: "1.0.0"
abi: 2
hook: flow
capabilities: [write]
config:
  - {name: offset, type: integer, min: 4, max: 100, default: 5}
  - {name: tag, type: string, default: a}
counters: [edited]
