# Every kind with every field: the manual of manifests. `fabricctl apply -f deploy/examples/fields.yaml` takes it as it
# is. A commented field shows its default, or says what the fabric does without it. A field that is not here is an error.
#
# A file has any number of documents, in any order. All of a domain is changed or nothing of it. Objects that are not
# named stay as they are; a field that is left out goes back to its default, but `vni` and `mac`, which stay. Names are 1
# to 63 characters of a-z, 0-9 and '-'. Beside `name` may stand `version`, as `get -o yaml` writes it: then the object is
# changed only if that is its version still.
---
kind: Domain
name: example
spec:
  # For people: up to 256 characters.
  description: A tenant

  # deny or allow: what happens to a connection of which no rule of a SecurityPolicy speaks. Without `allow` only what a
  # rule allows is forwarded. Without it: deny.
  defaultPolicy: allow

  # vxlan (RFC 7348) or geneve (RFC 8926): how packets travel between hosts. A change drops packets until every host has
  # changed.
  #encapsulation: vxlan
---
kind: Network
domain: example
name: front
spec:
  # Up to 256 characters. Needs cluster version 3.
  #description: Web servers

  # One to eight, which overlap neither each other nor others of the domain. Other domains may have the same ones.
  subnets: [10.0.0.0/24, "fd00::/64"]

  # Number of the segment on the wire, 1 to 16773119. Without it the fabric chooses one that is free.
  #vni: 4711

  # Largest IP packet, 1280 to 9150. Without it: the smallest underlay MTU of all hosts less 70.
  #mtu: 1430

  # What happens to a frame to a MAC address, or to a question for an IP address, that nobody in the network has: drop, or
  # flood: it goes to everybody in the network, as a broadcast does.
  #unknownUnicast: drop

  # The rest needs cluster version 4; see deploy/guide/workloads.md.
  # DHCPv4, DHCPv6 and router advertisements. Off without it. All keys but `enabled` are optional.
  #dhcp: { enabled: true, dnsServers: [10.0.0.53], ntpServers: [10.0.0.123], nextServer: 10.0.0.69, bootFile: pxelinux.0 }

  # A resolver at each subnet's first address. Off without it. Up to 4 forwarders and 256 records.
  #dns: { enabled: true, forwarders: [192.0.2.53], records: [{ name: www, type: CNAME, value: web-1, ttl: 30 }] }

  # Broadcast and multicast packets that each endpoint may send per second, 1 to 1000000.
  #multicastRate: 5000
---
kind: Endpoint
domain: example
name: web-1
spec:
  # Up to 256 characters. Needs cluster version 3.
  #description: The shop

  network: front

  # Up to 16. For each subnet in which none is given, one is given out: IPv6 when the endpoint is written, IPv4 when it
  # is attached.
  addresses: [10.0.0.11]

  # Without it, computed from domain and name: it stays the same wherever the endpoint goes.
  #mac: 02:00:00:00:00:01

  # Names of the nodes on which it may be attached; all of them if none is named.
  #allowedHosts: [host-1, host-2]

  # Up to 32; policies say by them whom they concern.
  #labels: { app: web }

  # Up to 64 addresses and prefixes that it may send from besides its own, as a router or an appliance does.
  # From cluster version 4 on, several endpoints may list the same one.
  #allowedAddresses: [10.0.0.100, 192.168.0.0/16]

  # The rest needs cluster version 4.
  # Up to 64 additional MAC addresses, for nested guests or VRRP. Several endpoints may list the same one.
  #allowedMacs: ["00:00:5e:00:01:33"]

  # With false it may use any MAC and IP address that no other endpoint has, as a bridge to physical machines does.
  #portSecurity: true

  # Written by fabric-cni, whose garbage collection deletes only endpoints that have it.
  #container: { node: g5qyputdffj5, id: 3f1c9a7be204, interface: eth0, network: example }
---
kind: Network
domain: example
name: back
spec:
  subnets: [10.0.1.0/24]
---
# Joins networks of the domain, on every host alike. Its address in a subnet is the subnet's first one.
kind: Router
domain: example
name: core
spec:
  # Up to 256 characters. Needs cluster version 3.
  #description: Joins both tiers

  # 1 to 64; a network has at most one router.
  networks: [front, back]

  # Up to 256, besides the subnets themselves; the longest prefix wins.
  routes:
    # One to eight next hops of the prefix's family: addresses of endpoints in these networks. Flows are spread over them.
    - prefix: 192.168.0.0/16
      via: [10.0.0.11]
    # What goes there is dropped.
    - prefix: 10.0.0.0/8
      blackhole: true
---
# A connection needs to be let through at both of its ends: by egress where it is opened, by ingress where it arrives.
# Answers belong to their connection. A change is in force for established connections at once.
kind: SecurityPolicy
domain: example
name: web
spec:
  # 0 to 65535: of several policies, the rules of the higher priority are asked first; then by name.
  #priority: 1000

  # Whose connections it speaks of, by labels: all that are named must hold. {} is every endpoint.
  appliesTo:
    matchLabels: { app: web }
    # In and NotIn take values, Exists and DoesNotExist none.
    #matchExpressions:
    #  - { key: tier, operator: In, values: [front] }

  # Up to 256 rules in all; the first one that matches decides. What none matches, the next policy is asked, at last the
  # domain.
  ingress:
      # allow, deny or audit (counts its packets and asks on).
    - action: allow
      # Without it: anybody. Either a selector of endpoints, or up to 64 cidrs; `cidrs: []` is nobody.
      from:
        cidrs: [10.0.0.0/8]
      # any, tcp, udp, sctp, icmp or a number.
      protocol: tcp
      # With tcp, udp and sctp: up to 16 ports and ranges of the destination. Without it: all.
      ports: ["80", "8000-8999"]
      description: From inside
    - action: allow
      protocol: icmp
      # Without them: every type and code.
      icmpType: 8
      #icmpCode: 0
    - action: audit
  # The same with `to` in the place of `from`.
  egress:
    - action: deny
      to:
        selector:
          matchLabels: { app: db }

---
kind: Gateway
domain: example
name: out
spec:
  #description: To the data centre's network
  router: core
  # host, nat or routed. Mode host takes no further field but an optional interface.
  mode: nat
  # Up to 8, in order of preference.
  nodes: [fab1, fab2]
  interface: ext0
  nextHops: [203.0.113.1]
  snatAddresses: [203.0.113.10]
  # For floating IPs and external load balancers.
  addressPool: [203.0.113.16/28]
  #portBlockSize: 128
  #maxPortBlocks: 32
  # Mode routed adds routedPrefixes, such as [10.0.1.0/24], and virtualAddresses, such as [203.0.113.11].

---
kind: FloatingIP
domain: example
name: web-1
spec:
  #description: Public address
  gateway: out
  address: 203.0.113.17
  # Without it, the address is only reserved.
  endpoint: web-1

---
kind: LoadBalancer
domain: example
name: web
spec:
  #description: The shop
  # Up to 8 free addresses of a subnet or of a gateway's pool.
  addresses: [10.0.0.200, 203.0.113.18]
  ports:
    - { protocol: tcp, port: 80, targetPort: 8080 }
  backends:
    selector:
      matchLabels: { app: web }
    #addresses: [10.0.0.11]
    #draining: [web-1]
  # none or clientAddress.
  #affinity: none
  #healthCheck: { type: http, port: 8080, path: /healthz, interval: 1s }
