# A gateway on beta and an unknown node. web-1 has a floating IP, which the younger object `late` asks for too. The load
# balancer has an internal, an external and an unusable address. web-2 has migrated, so beta's newer port blocks apply.
domain: red
hosts:
  alpha: {ipv4: 192.0.2.1}
  beta: {ipv4: 192.0.2.2}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {}}
  - {stamp: 2, kind: Network, domain: red, name: front, spec: {subnets: [10.0.1.0/24], vni: 1}}
  - {stamp: 3, kind: Router, domain: red, name: core, spec: {networks: [front]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: web-1, spec: {network: front, mac: '02:00:00:00:00:01', addresses: [10.0.1.5], labels: {app: web}}}
  - {stamp: 4, kind: Endpoint, domain: red, name: web-2, spec: {network: front, mac: '02:00:00:00:00:02', addresses: [10.0.1.6], labels: {app: web}}}
  - stamp: 5
    kind: Gateway
    domain: red
    name: out
    spec:
      {router: core, mode: nat, nodes: [beta, gone], interface: ext0, nextHops: [203.0.113.1], snatAddresses: [203.0.113.10],
       addressPool: [203.0.113.16/28], portBlockSize: 128}
  - {stamp: 6, kind: FloatingIP, domain: red, name: shop, spec: {gateway: out, address: 203.0.113.17, endpoint: web-1}}
  - {stamp: 7, kind: FloatingIP, domain: red, name: late, spec: {gateway: out, address: 203.0.113.17, endpoint: web-2}}
  - stamp: 8
    kind: LoadBalancer
    domain: red
    name: web
    spec: {addresses: [10.0.1.200, 203.0.113.18, 198.51.100.1], ports: [{port: 80}], backends: {selector: {matchLabels: {app: web}}}}
attachments:
  - {endpoint: web-1, host: alpha, interface: tap0}
  - {endpoint: web-2, host: beta, interface: tap0}
portBlocks:
  - {endpoint: web-2, host: alpha, stamp: 1, blocks: [{address: 203.0.113.10, first: 1024, size: 128, retiring: false}]}
  - endpoint: web-2
    host: beta
    stamp: 2
    blocks:
      - {address: 203.0.113.10, first: 1024, size: 128, retiring: true}
      - {address: 203.0.113.10, first: 2048, size: 128, retiring: false}
