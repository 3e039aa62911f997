# Examples of the fields in deploy/guide/reference/kinds.md. Apply them with `fabricctl apply -f deploy/examples/fields.yaml`.
# Commented-out fields are optional and show a default or an example. Unknown fields are errors.
#
# A file holds up to 200,000 documents and 48 MiB, in any order. An apply is atomic per domain up to 256 changes.
# Unlisted objects are kept without --prune. Omitted fields revert to their defaults, except `vni`, `mac`, `owner`
# and a FloatingIP's `address`.
# Names have 1 to 63 characters from a-z, 0-9 and '-'. With a top-level `version`, as written by `get -o yaml`, the
# object is changed only if it still has that version.
---
kind: Domain
name: example
spec:
  # Up to 256 characters.
  description: A tenant

  # Any kind may have an owner, which `apply --owner` sets; see deploy/guide/platforms.md.
  #owner: terraform

  # deny (default) or allow: the verdict for connections that no SecurityPolicy rule decides.
  defaultPolicy: allow

  # vxlan (RFC 7348) or geneve (RFC 8926). Changing it drops packets until all hosts have applied the change.
  #encapsulation: vxlan
  # none, preferred or required: WireGuard between hosts; see deploy/guide/encryption.md. Not with geneve.
  #encryption: none
  # The DSCP of the tunnels: inherit, 0 to 63, or a class such as EF.
  #dscp: 0
  # How long the hosts keep who connected to whom, from 1h to 90d.
  #trafficHistory: 14d
  # The keys whose function packages the domain may run.
  #trustedSigners: ["ed25519:ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c"]

  # Limits that an admin sets. Each key is optional; `connections` counts per host.
  #quota: { networks: 20, endpoints: 500, rules: 2000, loadBalancerPorts: 200, floatingIPs: 5, connections: 50000 }
---
kind: Network
domain: example
name: front
spec:
  # Up to 256 characters.
  #description: Web servers

  # 1 to 8. They may overlap those of networks behind another router, or behind none.
  subnets: [10.0.0.0/24, "fd00::/64"]

  # Where the router, DHCP and DNS answer, at most one per subnet. Default: each subnet's first address.
  #routerAddresses: [10.0.0.254]

  # Up to 64 ranges or prefixes for automatic addresses. A subnet without one uses all its addresses.
  #allocationRanges: [10.0.0.128-10.0.0.199]

  # With false, endpoints get only their static addresses, and `subnets` may be [].
  #allocateAddresses: true

  # Those of `subnets` that have no router address, and that no Router joins.
  #unroutedSubnets: []

  # Serves cloud images; see deploy/guide/metadata.md. `address` and `proxy` are optional.
  #metadata: { enabled: true, address: 198.51.100.254, proxy: "http://192.0.2.10:8775" }

  # 1 to 16773119. Default: a free VNI.
  #vni: 4711

  # Machines behind switches; see deploy/guide/evpn.md. Needs `vni`. `labels` and `dhcpServers` are optional.
  #evpn: { vteps: [192.0.2.200/29], accept: [10.0.0.200/29], labels: { zone: metal } }

  # One of the site's VLANs in place of tunnels and a Router; see deploy/guide/vlans.md. Only `name` is required.
  #provider: { name: physnet1, vlan: 120, gateways: [10.0.0.1], labels: { zone: lan } }

  # 1280 to 9150. Default: the smallest underlay MTU of all hosts minus 70, or minus 150 in an encrypted domain.
  #mtu: 1430

  # drop or flood. Applies to frames for unknown MAC addresses, and to ARP and ND requests for unknown IP addresses.
  #unknownUnicast: drop

  # DHCPv4, DHCPv6 and router advertisements. Off without it. All keys are optional; deploy/guide/workloads.md has more.
  #dhcp: { enabled: true, dnsServers: [10.0.0.53], ntpServers: [10.0.0.123], nextServer: 10.0.0.69, bootFile: pxelinux.0 }

  # A resolver at each subnet's router address. Off without it. Up to 4 forwarders and 256 records.
  # With `forward: allowed`, only the dnsNames of an endpoint's rules are looked up.
  #dns: { enabled: true, forwarders: [192.0.2.53], records: [{ name: www, type: CNAME, value: web-1, ttl: 30 }] }
  # Answers the domain's names in queries to other DNS servers too.
  #interceptDns: false

  # Broadcast and multicast packets that each endpoint may send per second, 1 to 1000000.
  #multicastRate: 5000
---
kind: Endpoint
domain: example
name: web-1
spec:
  # Up to 256 characters.
  #description: The shop

  network: front

  # Up to 16. Each subnet without one gets an automatic address: IPv6 on apply, IPv4 on attach.
  addresses: [10.0.0.11]

  # Default: derived from domain and name, so it is the same on every host.
  #mac: 02:00:00:00:00:01

  # Nodes on which it may be attached. Default: all.
  #allowedHosts: [host-1, host-2]

  # Attaches it whenever the interface exists on that node; see deploy/guide/platforms.md.
  # With `host: true` in place of the other two, it is that node's host port.
  # With `interface` alone, it is attached on whichever allowed host has the interface.
  #binding: { node: host-1, interface: tap0, standbyNode: host-2 }

  # Makes it a subport, reached by tag through another endpoint's interface; see deploy/guide/vlans.md.
  #trunk: { parent: fw-1, vlan: 20 }

  # For the network's metadata service. Each key is optional.
  #metadata: { sshKeys: ["ssh-ed25519 AAAAC3Nza ann@laptop"], userData: "#cloud-config\n", proxyHeaders: { X-Instance-ID: i-1 } }

  # Up to 32, for selectors.
  #labels: { app: web }

  # Up to 64 additional source addresses and prefixes, for routers and appliances.
  # Several endpoints may list the same one.
  #allowedAddresses: [10.0.0.100, 192.168.0.0/16]

  # Up to 64 additional MAC addresses, for nested guests or VRRP. Several endpoints may list the same one.
  #allowedMacs: ["00:00:5e:00:01:33"]

  # With false it may use any MAC and IP address that no other endpoint has, as a bridge to physical machines does.
  #portSecurity: true

  # Up to 32 further DNS names, which several endpoints may share.
  #aliases: [www]

  # The name for DHCP and reverse lookups, and its own DHCP settings; see deploy/guide/workloads.md.
  #hostname: web.example.org
  #dhcp: { dnsServers: [10.0.0.53], nextServer: 10.0.0.69, options: [{ code: 67, text: ipxe.efi }] }

  # Written by fabric-cni, whose garbage collection deletes only endpoints that have it.
  #container: { node: g5qyputdffj5, id: 3f1c9a7be204, interface: eth0, network: example }
---
kind: Network
domain: example
name: back
spec:
  subnets: [10.0.1.0/24]
---
# A distributed router. It has the router address of each subnet.
kind: Router
domain: example
name: core
spec:
  # Up to 256 characters.
  #description: Joins both tiers

  # 1 to 64; a network has at most one router.
  networks: [front, back]

  # Up to 256, besides the subnets themselves; the longest prefix wins.
  routes:
    # One to eight next hops of the prefix's family: addresses of endpoints in these networks. Flows are spread over them.
    - prefix: 192.168.0.0/16
      via: [10.0.0.11]
    # Drops matching packets.
    - prefix: 10.0.0.0/8
      blackhole: true
---
kind: AddressSet
domain: example
name: offices
spec:
  #description: Our sites
  # Up to 10,000.
  cidrs: [198.51.100.0/24]

---
# A connection must be allowed by the initiator's egress rules and the receiver's ingress rules.
# Replies need no rule. Changes also apply to established connections immediately.
kind: SecurityPolicy
domain: example
name: web
spec:
  #description: Protects the web servers

  # 0 to 65535. Policies are evaluated by descending priority, then by name.
  #priority: 1000

  # With true, only an admin may change it, and it is evaluated before all unprotected policies.
  #protected: false

  # Selects the endpoints that match all of these terms. {} selects every endpoint.
  appliesTo:
    matchLabels: { app: web }
    # In and NotIn take values, Exists and DoesNotExist none.
    #matchExpressions:
    #  - { key: tier, operator: In, values: [front] }

  # Up to 256 rules in total; the first match decides. If no rule matches, the next policy applies, then defaultPolicy.
  ingress:
      # allow, deny, reject (deny with a TCP reset or ICMP error) or audit (count and continue).
    - action: allow
      # An endpoint selector, up to 64 cidrs, or up to 16 addressSets. Default: any source. `cidrs: []` matches nothing.
      from:
        cidrs: [10.0.0.0/8]
        # Up to 64 smaller prefixes within the cidrs that the rule does not match.
        #except: [10.9.0.0/16]
      # any, tcp, udp, sctp, icmp, icmpv6 or a number.
      protocol: tcp
      # For tcp, udp and sctp: up to 16 destination ports or ranges. Default: all.
      ports: ["80", "8000-8999"]
      description: From inside
    - action: allow
      protocol: icmp
      # Default: every type and code. icmp also covers ICMPv6, but the numbers are not translated:
      # type 8 matches only IPv4 ping. The names echo-request and echo-reply match both families.
      icmpType: 8
      #icmpCode: 0
    - action: audit
  # Like ingress, with `to` instead of `from`.
  egress:
    - action: deny
      to:
        selector:
          matchLabels: { app: db }
    # Only egress rules that allow or audit may have dnsNames, up to 256.
    #- { action: allow, to: { addressSets: [offices] } }
    #- { action: allow, to: { dnsNames: [api.example.org, "*.example.net"] } }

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
  # The VLAN on that interface.
  #vlan: 30
  nextHops: [203.0.113.1]
  # Up to 64 destinations behind other routers on that segment.
  #routes: [{ prefix: 172.16.0.0/24, via: 203.0.113.2 }]
  # `bgp: {}` replaces interface and nextHops, and makes all nodes active; see deploy/guide/bgp.md.
  snatAddresses: [203.0.113.10]
  # For floating IPs and external load balancers.
  addressPool: [203.0.113.16/28]
  # Up to 512 single addresses that extend the pool.
  #poolAddresses: [203.0.113.77]
  #portBlockSize: 128
  # By default an endpoint may take as many blocks as it leaves free.
  #maxPortBlocks: 32
  # Mode routed adds routedPrefixes, such as [10.0.1.0/24], and virtualAddresses, such as [203.0.113.11].

---
kind: FloatingIP
domain: example
name: web-1
spec:
  #description: Public address
  gateway: out
  # Default: a free address of the gateway's pool.
  address: 203.0.113.17
  # Without it or innerAddress, the address is only reserved.
  endpoint: web-1

---
kind: FloatingIP
domain: example
name: virtual
spec:
  gateway: out
  address: 203.0.113.19
  # In place of endpoint: follows the endpoint that holds this address.
  #innerAddress: 10.0.0.100

---
kind: LoadBalancer
domain: example
name: web
spec:
  #description: The shop
  # Up to 8 free addresses of a subnet or of a gateway's pool.
  addresses: [10.0.0.200, 203.0.113.18]
  # Up to 8 addresses outside the domain's subnets, of which only these ports are taken. Needs `network`.
  #intercept: [192.0.2.53]
  # The clients that may connect.
  #sourceRanges: [10.0.0.0/24, 198.51.100.0/24]
  # In place of `addresses`: another load balancer, to which this one adds its backends.
  #extends: shop
  # The network of the internal addresses, if subnets overlap there.
  #network: front
  # A port may also have a `nodePort`, which hosts with a host port accept.
  ports:
    - { protocol: tcp, port: 80, targetPort: 8080 }
  backends:
    selector:
      matchLabels: { app: web }
    #addresses: [10.0.0.11]
    #draining: [web-1]
    # Servers outside the domain.
    #external: [198.51.100.7]
    #weight: 1
    # Labels of host ports, by which clients prefer near backends.
    #topologyKeys: [zone]
    # Clients of internal addresses reach only the backends on their own host.
    #sameHost: true
  # How hosts with a host port serve it; see deploy/guide/load-balancers.md.
  #nodes: { local: true, healthPort: 30081 }
  # none or clientAddress.
  #affinity: none
  #affinityTimeout: 3h
  #healthCheck: { type: http, port: 8080, path: /healthz, interval: 1s, timeout: 500ms, rise: 1, fall: 2 }

---
# A Function is not written by hand: `fabricctl function push` creates it.
kind: Chain
domain: example
name: web
spec:
  #description: Limits for web servers
  # With true, only an admin may change it and what it uses, and it comes before all unprotected chains.
  #protected: false
  appliesTo:
    matchLabels: { app: web }
  # ingress, egress or both.
  #direction: both
  steps:
    - function: builtin/rate-limit
      config: { bitsPerSecond: 50000000 }
      # closed or open.
      #failMode: closed
      #timeBudget: 100us
    #- { function: builtin/mirror, mirrorTo: ids }
    #- appliance: { instances: [{ in: fw-in, out: fw-out }], healthCheck: true }
