name: rate-limit
version: "1.0.0"
abi: 2
hook: packet
description: Drops traffic above a rate, per endpoint and packet direction.
config:
  - name: bitsPerSecond
    type: integer
    min: 1
    max: 1000000000000
    description: The rate, including Ethernet headers.
  - name: burstBytes
    type: integer
    min: 0
    max: 1000000000
    default: 0
    description: The bucket size. 0 means 250 ms of traffic; with less, TCP may not reach the rate.
  - {name: sent, type: boolean, default: true, description: Whether it applies to the packets that the endpoint sends.}
  - {name: received, type: boolean, default: true, description: Whether it applies to the packets that the endpoint receives.}
