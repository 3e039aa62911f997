//! The reference forwarding model: a specification of the eBPF datapath in plain Rust, over [`Forwarding`]s. Packet
//! tests give the same packet to both and compare the results, so the model shares no code with the datapath. It is not
//! optimized, and omits maps, caches, quotas, GSO (a GSO packet counts as its segments) and underlay next hops. Time is
//! passed in as `now`, measured from any fixed start. It also omits what `tests/sites` checks with real stacks: the outer DSCP, MSS
//! clamping, and the fragmentation of routed packets without DF.
//!
//! Each section below lists one stage's checks in order, and the first that matches decides. Code and tests refer to a
//! check by its ID, such as P9. A name after an arrow is a drop [`Reason`].
//!
//! # Terms
//!
//! * A *segment* is a network, identified by its VNI. An *FDB entry* is a `Station`: a MAC address in a segment, with
//!   its endpoint, host and addresses. A *group MAC* is a broadcast or multicast MAC address.
//! * The *exact owner* of an IP address in a segment is the router or FDB entry that has it among its addresses. The
//!   *owner* is the exact owner, or else the FDB entry with the longest matching allowed prefix. There may be none.
//! * The policy *groups* of a sender or receiver are those of its FDB entry, found by MAC address. The sender of a
//!   routed frame is found by its port, or by section Q. The destination of a flooded frame has no groups. Selector
//!   rules therefore match the workload that really gets the packet, whatever its IP addresses.
//!
//! # D: destination anti-spoofing
//!
//! Prefix rules match IP addresses, so a packet must not be addressed to one workload and delivered to another. The
//! check fails if the destination address has an exact owner with another MAC address than the frame's destination, or
//! any exact owner if the frame is flooded. `stage/owner.rs` explains why it considers only exact owners.
//!
//! The check is skipped for packets routed to a next hop (R5). A tunnelled packet counts as such if its source MAC is
//! the router's and the router's best route to the destination has next hops.
//!
//! # P: frames from a workload (`from_endpoint`)
//!
//! * P1: The interface is not a programmed port → `unknown_port`.
//! * P1a: The flow is not cached and the sender's slow-path quota is exhausted (`Model::from_exhausted`)
//!   → `rate_limit`.
//! * P2: The frame is shorter than 14 bytes → `truncated`.
//! * P3: The source MAC belongs to none of the endpoint's FDB entries → `source_mac`. Below, "the port's MAC" means
//!   this source MAC.
//! * P4: The destination MAC is that of the host side of the link (a tap has none) → `host_link`.
//! * P5: The port's VNI has no segment → `unknown_vni`.
//! * P5a: The destination MAC is 01:80:c2:00:00:00 to 0f (IEEE 802.1Q section 8.6.3) → `multicast`.
//! * P5b: The frame has a VLAN tag, as ethertype 0x8100 or 0x88a8 or in its metadata → `ether_type`.
//! * P6: ARP (ethertype 0x0806) continues in section A.
//! * P7: A non-IP frame (ethertype neither 0x0800 nor 0x86dd) continues in section L.
//! * P8: The IP headers are invalid (H) → `truncated`, `malformed`.
//! * P9: The port may not use the source address (S) → `source_address`. Frames to a group MAC have two exceptions:
//!   `::` for ICMPv6 types 131, 132, 133, 135 and 143, and 0.0.0.0 for UDP to port 67.
//! * P10: The packet is a router advertisement (ICMPv6 type 134) or a DHCP reply (IPv4 UDP to port 68, IPv6 UDP to
//!   port 546) → `rogue_server`. A sender without port security is exempt in a network without DHCP.
//! * P11: Neighbour discovery (ICMPv6 type 135 or 136) continues in section N.
//! * P12: A sanity check fails (M, F, G) → `martian`, `tiny_fragment`, `fragment_state`, `tcp_flags`.
//! * P13: A frame to a group MAC continues in section B.
//! * P14: A frame to the router's MAC is routed (R), which selects the outgoing segment and FDB entry.
//! * P15: Otherwise, the destination MAC is the port's own or is not in the FDB → `unknown_destination`. In a flooding
//!   segment, an unknown MAC continues in section B instead.
//! * P15a: The frame is not routed and fails destination anti-spoofing (D) → `destination_address`.
//! * P16: An ICMP error is checked by section E instead of P17 → `unrelated`.
//! * P17: Conntrack or policy rejects the packet (C) → `unrelated`, `policy`.
//! * P18: The IP packet (IPv4 total length, or 40 + IPv6 payload length) exceeds the outgoing segment's MTU → `mtu`,
//!   and an ICMP error (I) with that MTU.
//! * P19: If the FDB entry is local, the frame is delivered.
//! * P20: The remote host has no tunnel address in a common family (IPv4 is preferred), listens on another port, or has
//!   no route → `no_route`.
//! * P21: The encapsulated packet exceeds this host's underlay MTU → `mtu`, and an ICMP error with the underlay MTU
//!   minus the overhead. The overhead is 14 + 8 + 8 bytes plus the outer IP header (20 or 40). Padding after the inner
//!   IP packet counts towards the size.
//! * P22: Otherwise the frame is encapsulated in the domain's protocol (VXLAN or Geneve), with the outgoing segment's
//!   VNI.
//!
//! # S: source anti-spoofing (P9, A4, T10)
//!
//! Decides whether an FDB entry may use a source address in its segment.
//!
//! * S1: An IPv4-mapped address (`::ffff:0:0/96`, RFC 4942 section 2.2) is denied.
//! * S2: The address is allowed if the entry is its owner.
//! * S2a: It is allowed if the entry shares the owner's matching prefix, or a longer one (`Sharing`).
//! * S3: An address in `fe80::/64` is allowed if it has no exact owner.
//! * S4: Any other address is denied.
//!
//! # B: flooded IP packets (BUM)
//!
//! These packets open no connection and are not routed.
//!
//! * B1: The packet is an ICMP error → `unrelated`.
//! * B1a: It fails destination anti-spoofing (D) → `destination_address`.
//! * B2: The sender's egress rules deny a new connection to the destination address → `policy`.
//! * B2a: A UDP datagram or echo request to a group MAC is recorded as a connection to `::`, so that C10 accepts
//!   replies. T13 does the same.
//! * B3: The IP packet exceeds the segment's MTU → `mtu`, without an ICMP error. A first fragment is recorded before
//!   this check.
//! * B4: Every other local port in the segment gets a copy if its ingress rules allow it. Otherwise `policy` is counted
//!   for that port's endpoint.
//! * B5: Every remote host that has an FDB entry in the segment and a tunnel gets a copy, subject to P20 and P21.
//!   Otherwise `no_route` or `mtu` is counted for the sender.
//! * B6: No copy was made → `multicast`.
//!
//! # L: frames that bypass policy rules (non-IP, forwarded ARP and ND)
//!
//! * L1: The frame is neither ARP nor ND, and the domain's default policy is deny → `ether_type`.
//! * L2: The destination MAC is the port's own → `unknown_destination`.
//! * L3: The destination MAC is the router's → `router_port`.
//! * L4: The destination is unknown unicast and the segment does not flood → `unknown_destination`.
//! * L5: The Ethernet payload exceeds the segment's MTU → `mtu`, without an ICMP error.
//! * L6: If the destination MAC is in the FDB, P19 to P22 apply, without ICMP errors.
//! * L7: Otherwise B4 to B6 apply, without evaluating rules.
//!
//! Not modelled: frames that reach L7, and ARP and ND that reach L6, count against the sender's BUM quota
//! (`rate_limit`).
//!
//! # A: ARP from a workload (RFC 826, RFC 5227)
//!
//! The host answers both broadcast and unicast requests. In sections A and N, every segment floods for an address
//! within an FDB entry's allowed prefixes, so that the workload that holds it can answer.
//!
//! Not modelled: punts for DHCP, DNS and address learning, and the exception to A4 for a DHCP client with an outdated
//! address. A standby port counts as no port.
//!
//! * A1: The frame is shorter than 14 + 28 bytes → `truncated`.
//! * A2: The hardware type is not 1, the protocol type is not 0x0800, the lengths are not 6 and 4, or the operation is
//!   neither 1 nor 2 → `malformed`.
//! * A3: The sender hardware address is not the port's MAC → `neighbour_spoof`.
//! * A4: The port may not use the sender IP address (S) → `neighbour_spoof`. An ARP probe (a request from 0.0.0.0) is
//!   exempt.
//! * A5: The packet is a reply, or an announcement (target and sender address are equal) → `gratuitous`. It continues
//!   in section L instead if it is a reply to a remote FDB entry (whose host may be a foreign VTEP), or if the segment
//!   floods and the sender address has no exact owner.
//! * A6: The port is the exact owner of the target address, or probes for its own address from another MAC → `dad_probe`.
//! * A7: The target address has no exact owner → `unknown_neighbour`. A flooding segment continues in section L.
//! * A8: Otherwise the port gets a reply (operation 2). Its sender is the owner's MAC and the requested address, and
//!   its target is the port's MAC and the requester's address.
//!
//! # N: neighbour discovery from a workload (RFC 4861)
//!
//! These checks follow P10. Every segment floods for a target in `fe80::/64`. NS and NA are neighbour solicitation
//! (135) and advertisement (136).
//!
//! * N1: An extension header precedes ICMPv6 (RFC 6980), the hop limit is not 255, or the code is not 0 → `malformed`.
//! * N2: The ICMPv6 message is shorter than 24 bytes → `truncated`.
//! * N3: The target is a multicast address → `malformed`.
//! * N4: An NA for a target that the port owns exactly → `gratuitous`. It continues in section L if it is addressed to
//!   a remote FDB entry.
//! * N5: Any other NA → `neighbour_spoof`. It continues in section L if the segment floods, the target has no exact
//!   owner, and the port may use the target address (S).
//! * N6: An NS for a target that the port owns exactly, or a probe for its own address from another MAC → `dad_probe`.
//! * N7: An NS for the link-local address of the host side of the link, if that has a MAC address → `host_link`.
//! * N8: An NS for a target without an exact owner → `unknown_neighbour`. A flooding segment continues in section L.
//! * N9: Any other NS gets an NA from the target address, with a target link-layer address option, hop limit 255, O =
//!   1, and R = 1 if the target is the router's. If the NS came from `::`, the NA goes to ff02::1 (33:33:00:00:00:01)
//!   with S = 0. Otherwise it goes to the requester with S = 1.
//!
//! # T: packets from the underlay (`from_underlay`)
//!
//! A tunnel packet is untagged IPv4, or IPv6 without extension headers, to one of this host's tunnel addresses. It is
//! not a later fragment, and has a complete UDP header with the VXLAN port or 6081 (Geneve) as its destination. If the
//! VXLAN port is 6081, that port means VXLAN. All other packets pass unchanged to the next program or the kernel.
//!
//! * T1: The outer source is not the tunnel address (P20) of a host known to any local domain → `unknown_vtep`.
//! * T2: The outer packet is a first fragment (MF is set) → `outer_fragment`.
//! * T2a: The outer TTL or hop limit is 0 → `outer_ttl`.
//! * T2b: The outer IPv4 header checksum is wrong → `outer_checksum`.
//! * T3: The UDP length or the received UDP data is under 8 + 8 bytes, or the IP packet extends beyond the frame
//!   → `truncated`.
//! * T3a: The UDP length differs from the IP payload length → `outer_length`.
//! * T4: The VXLAN I flag (0x08 in the first byte) is clear → `vxlan_flags`. A reserved bit is set and the host is
//!   strict → `vxlan_reserved`; other hosts ignore reserved bits (RFC 7348 section 5).
//! * T4a: The Geneve version is not 0 (RFC 8926 section 3.4) → `geneve_version`.
//! * T4b: The Geneve O bit is set → `geneve_control`.
//! * T4c: The Geneve C bit is set, Opt Len (in units of 4 bytes) exceeds the packet, the options do not fill Opt Len
//!   exactly, or an option's type has the critical bit (0x80) → `geneve_option`.
//! * T4d: The Geneve protocol type is not 0x6558 → `geneve_protocol`.
//! * T4e: VXLAN VNI 0xfffffe is reserved for path probes. The frame is not a valid probe (ethertype 0x88b5, 24 bytes,
//!   "FP", version 1, kind 1 or 2) → `probe_malformed`. It is an unsolicited reply (kind 2) → `probe_unexpected`.
//!   Requests and expected replies are not modelled.
//! * T5: The VNI has no segment on this host, or its domain uses the other encapsulation → `unknown_vni`.
//! * T6: The inner frame, after any Geneve options, is shorter than 14 bytes → `truncated`.
//! * T7: The inner source MAC is neither the router's nor that of an FDB entry on the sending host → `wrong_vtep`.
//! * T7a: As P5a and P5b → `multicast`, `ether_type`.
//! * T7b: ARP from the router's MAC → `wrong_vtep`. Other ARP must pass TA, and continues at T13 without rules.
//! * T8: A non-IP frame is dropped if the default policy is deny (`ether_type`), or if it comes from the router's MAC
//!   (`wrong_vtep`). Otherwise it continues at T13 without rules.
//! * T9: The inner IP headers are invalid (H) → `truncated`, `malformed`.
//! * T10: The inner source address fails anti-spoofing → `wrong_vtep`. Section S applies to a frame from an FDB entry,
//!   with the exceptions of P9, and section Q to a frame from the router's MAC.
//! * T11: As P10 → `rogue_server`.
//! * T12: ND from the router's MAC → `neighbour_spoof`. Then N1 to N3 apply. An NA for a target that the sender may not
//!   use (S) → `neighbour_spoof`. An NA for a target with an exact owner → `gratuitous`. Other ND continues at T13
//!   without rules.
//! * T12a: A sanity check fails (M, F, G) → `martian`, `tiny_fragment`, `fragment_state`, `tcp_flags`.
//! * T13: A frame to a group MAC, or to an unknown MAC in a flooding segment, is copied to local ports. B1, B1a, T20
//!   and B4 to B6 apply, and a first fragment is recorded → `unrelated`, `destination_address`, `ecn`, `multicast`.
//!   An empty flood list is reported before T20.
//! * T14: For a unicast frame without rules, only T15 to T17, T20 (if it is IP) and T21 apply.
//! * T15: The inner destination MAC is the router's → `not_here`.
//! * T16: The inner destination MAC is not in the FDB → `unknown_destination`.
//! * T17: The FDB entry is on another host → `not_here`.
//! * T17a: The frame fails destination anti-spoofing (D) → `destination_address`.
//! * T18: An ICMP error is checked by section E instead of T19 → `unrelated`.
//! * T19: Conntrack or policy rejects the packet (C) → `unrelated`, `policy`.
//! * T20: The outer ECN field is CE (3) and the inner one Not-ECT (0) → `ecn`. Otherwise the inner field is updated as
//!   in RFC 6040 figure 4.
//! * T21: Otherwise the frame is delivered.
//!
//! TA checks tunnelled ARP. A1 and A2 apply. The sender hardware address differs from the inner source MAC, or that FDB
//! entry may not use the sender IP address (S, with probes exempt as in A4) → `wrong_vtep`. A reply or announcement for
//! an address with an exact owner → `gratuitous`.
//!
//! # V: provider networks
//!
//! * V1: A *machine* is any MAC address outside the FDB. It has the provider's labels, or none if its IP address has an exact owner.
//! * V2: A workload's frame for a machine or a remote endpoint goes to the VLAN. So does one copy of a flooded frame.
//! * V3: ARP and ND pass anti-spoofing, and are forwarded unless they ask for the router. RARP passes L1.
//! * V4: DHCP replies, router advertisements, and IGMP, MLD, router solicitations and DHCP requests to a group MAC follow section L.
//!   Those DHCP requests may have any source address.
//! * V5: From the VLAN, a frame that is not for a local endpoint or a group MAC passes to the host.
//! * V6: Its source MAC is local → `source_mac`; with a group MAC it is ignored. It has a second tag → `ether_type`.
//! * V7: An ARP request goes only to the exact owner of its target, or to all if that is in an allowed prefix. RARP is ignored.
//! * V8: A DHCP reply in a network with `dhcp` → `rogue_server`. The messages of V4, ND and redirects bypass rules.
//! * V9: A remote endpoint fails section S → `source_address`. Otherwise T13 and later apply, and anyone may send an ICMP error.
//!
//! # Q: source anti-spoofing of routed frames from a tunnel
//!
//! A routed frame has the router's MAC as its inner source. The check looks up the router's best route to the inner
//! source address. An IPv4-mapped source, no route or a blackhole route → `wrong_vtep`.
//!
//! * Q1: With a connected route, the frame passes if the source's owner in that segment is on the sending host.
//! * Q2: With next hops, it passes if a next hop's owner is on the sending host, and has the longest allowed prefix
//!   that contains the source in the next hop's segment.
//! * Q2a: It also passes if an FDB entry on the sending host shares the address (S2a), in the segment of Q1 or of a
//!   next hop.
//! * Q3: Otherwise → `wrong_vtep`.
//!
//! # H: IP header parsing
//!
//! Padding after the IP packet is ignored, so the upper layer ends with the IP packet. A *first fragment* has offset 0
//! and "more fragments" set; a *later fragment* has a non-zero offset. An IPv6 atomic fragment, which has neither, is
//! not a fragment (RFC 6946). The *upper protocol* is IPv4's protocol, or the first IPv6 next header that H4 does not
//! skip.
//!
//! * H1: The packet is shorter than 20 bytes (IPv4) or 40 bytes (IPv6) → `truncated`.
//! * H2: The version does not match the ethertype, the IPv4 header length is under 20, or the IPv4 total length is less
//!   than the length of a fully received header → `malformed`.
//! * H3: The IPv4 header length or total length, or 40 + the IPv6 payload length, exceeds the frame → `truncated`.
//! * H4: Up to eight IPv6 extension headers are skipped: types 0, 43 and 60 (8 × (length + 1) bytes) and 44 (8 bytes).
//!   Parsing stops after a later fragment's fragment header. A ninth header or a second fragment header → `malformed`.
//! * H5: An IPv6 extension header extends beyond the IP packet → `truncated`.
//! * H6: An unfragmented packet's upper layer is too short → `truncated`. The minimum is 20 bytes for TCP, 8 for UDP,
//!   12 for SCTP, 8 for ICMP, and 4 for ICMPv6 (8 for types 1–4, 128 and 129).
//!
//! Checks on UDP and ICMPv6 do not apply to a packet without a visible upper layer: a later fragment, a packet with any
//! other header (AH, ESP, "no next header"), or a first fragment that is too short for its header. The ICMP type is
//! still read if 4 bytes are present. Protocol 58 is ICMPv6 only in IPv6, and protocol 1 is ICMP only in IPv4.
//!
//! # M, F, G: sanity checks for martians, fragments and TCP flags
//!
//! * M1: The source equals the destination, or either is in 0/8, 127/8, 224/4, 240/4, `::`, `::1`, ff00::/8 or
//!   `::ffff:0:0/96` → `martian`. In a frame to a group MAC, the destination may be in 224/4 or ff00::/8 or be
//!   255.255.255.255, and the source may be 0.0.0.0 or `::`.
//! * F0: A first fragment has less than a minimal upper-layer header (TCP 20 bytes, UDP 8, SCTP 12, ICMP and ICMPv6 8)
//!   → `tiny_fragment`.
//! * F1: A later fragment has no fragment entry younger than 30 s → `fragment_state` if its offset is below 512;
//!   otherwise F3 applies. Entries are keyed by domain, endpoint (VNI for a tunnelled packet), source, destination,
//!   identification and, for IPv4, protocol.
//! * F2: A later fragment overlaps the header bytes that F0 requires → `tiny_fragment` (RFC 1858, RFC 3128, RFC 5722).
//!   Offsets count from the end of the IPv4 header or IPv6 fragment header. If an entry has seen several first
//!   fragments, the furthest header end counts.
//! * F3: In place of section C, C6 is evaluated with the sender as initiator and as responder. Both deny
//!   → `fragment_state`. The ports are unknown, so an allow rule matches if it covers any port or ICMP type, and a deny
//!   rule only if it covers all. No state changes.
//! * G1: A TCP packet that is not a later fragment has invalid flags → `tcp_flags`. Of FIN, SYN, RST and ACK, the valid
//!   combinations are SYN, SYN+ACK, ACK, FIN+ACK, RST and RST+ACK.
//!
//! A later fragment takes its upper protocol, ports, and ICMP type, code and identifier from its entry. The entry is
//! written or overwritten when section C passes a first fragment, and stays even if a later check drops that fragment.
//!
//! # R: routing (RFC 1812)
//!
//! * R1: A packet to one of the router's addresses, in any segment, is answered if it is an echo request (type 8
//!   or 128) without fragmentation, IPv4 options or extension headers. The reply is the same frame with MAC and IP
//!   addresses swapped, type 0 or 129, TTL or hop limit 64, and checksums updated (RFC 1624 equation 3). Any other
//!   packet to such an address → `router_port`.
//! * R2: The source or destination is in 169.254/16 or fe80::/10 → `unroutable`, without an ICMP error.
//! * R3: The TTL or hop limit is 1 or less → `ttl_exceeded`, and ICMP 11/0 or ICMPv6 3/0.
//! * R4: No route matches, or the best route's segment is not on this host → `unroutable`, and ICMP 3/0 or ICMPv6 1/0.
//!   A blackhole route → `blackhole`, without an ICMP error.
//! * R5: A connected route's target is the destination itself. Otherwise the target is the next hop that the flow hash
//!   selects, in the set's order. If that next hop's segment is not on this host, R4 applies.
//! * R6: The route has no next hop, or the target has no owner or belongs to a router → `unknown_neighbour`, and ICMP
//!   3/1 or ICMPv6 1/3.
//! * R7: The target's owner is the sender's own FDB entry → `unknown_destination`.
//! * R8: Otherwise the frame leaves in the target's segment, from the router's MAC to the owner's. The TTL or hop limit
//!   is decremented and the IPv4 checksum updated (RFC 1624 equation 3). Nothing else changes.
//!
//! The 64-bit *flow hash* starts as `h = 0x243f6a8885a308d3`, and mixes in each word with
//! `h = (h ^ word) * 0x9e3779b97f4a7c15; h = h ^ (h >> 32)`. The next hop's index is `(h >> 32) % hops`. An ICMP error
//! that passes E1 and E2 is hashed as the reverse of the packet that it quotes. Each four-byte slice of an address is
//! read as a little-endian number. The words are:
//!
//! * `source_port << 24 | destination_port << 8 | protocol`. Ports are 0 except for TCP, UDP and SCTP, and the whole
//!   word is 0 for fragments.
//! * The last four bytes of the source in the upper half, and those of the destination in the lower half.
//! * For IPv6, three more: `source[0..4] << 32 | source[4..8]`, `source[8..12] << 32 | destination[8..12]` and
//!   `destination[0..4] << 32 | destination[4..8]`.
//!
//! # E: ICMP errors from workloads
//!
//! This covers ICMP types 3, 11 and 12 and ICMPv6 types 1–4, except in later fragments.
//!
//! * E1: The quoted packet, after 8 bytes of ICMP, is unusable → `unrelated`. That is the case if it is shorter than
//!   20 + 8 bytes (IPv6: 40 + 8), has the wrong version, has an IPv4 header length other than 5, or is a later fragment.
//!   One fragment header directly after the IPv6 header is skipped if 8 bytes follow it.
//! * E2: The quoted source is not the error's destination → `unrelated`.
//! * E2a: The sender may use neither the quoted source nor the quoted destination in its own segment (S), so it is
//!   neither an end of the connection nor a router for one → `unrelated`.
//! * E3: The quoted tuple matches no live connection of the domain in either direction → `unrelated`. Of quoted ICMP
//!   packets, only echo requests and replies can match. Another IPv6 extension header counts as the protocol, so it
//!   matches nothing.
//! * E4: Otherwise the error passes. No policy is evaluated, and no conntrack or fragment entry is created or
//!   refreshed.
//!
//! The sending and the receiving host both run these checks. Not modelled: the quota of 1,000 errors per second and
//! sending FDB entry (`rate_limit`).
//!
//! # C: conntrack and policy
//!
//! A connection is keyed by domain, protocol, and the address and port of its initiator and responder. TCP, UDP and
//! SCTP have ports. ICMP echo (types 8 and 0, ICMPv6 128 and 129) uses its identifier as both ports, and all other
//! protocols use 0. ICMP that is neither an echo nor an error is not tracked: each packet is evaluated as a new
//! connection. A later fragment is treated like its first fragment, but without TCP flags.
//!
//! * C1: An echo request always comes from the initiator. Its connection is live if its entry is.
//! * C2: An echo reply always comes from the responder. No live connection has the reversed tuple and C10 does not
//!   apply → `unrelated`.
//! * C3: Any other packet comes from the initiator if its tuple is live, or else from the responder if the reversed
//!   tuple is live. Otherwise it opens a new connection as the initiator.
//! * C4: A TCP SYN without ACK can reuse a tuple. From the responder in *Closed*, it removes the entry and opens a new
//!   connection. From the initiator in *Closing* or *Closed*, it replaces the connection unless C7 denies it.
//! * C5: A TCP RST would open a connection → `unrelated`.
//! * C6: Rules are evaluated on the initiator's tuple: the initiator's egress rules and the responder's ingress rules.
//!   For a packet from a local endpoint, the sender's rules apply, and the receiver's if it is local too. For a packet
//!   from a tunnel, only the receiver's rules apply.
//! * C7: Either side's rules deny → `policy`. A live connection (in C4, the old one) keeps its state and is refreshed.
//!   Otherwise a packet in flight in the other direction could reopen it with the roles reversed.
//! * C8: Otherwise the connection makes its state transition (K) and is refreshed.
//! * C9: As an exception to C8, a TCP packet other than SYN from an endpoint that migrated here creates no connection,
//!   unless it goes through SNAT or a load balancer.
//! * C10: An echo reply or a denied UDP packet without a connection may answer an earlier request. That is the case if
//!   its reversed tuple matches a B2a record, or else a live UDP connection to port 69 in all but that port. C6 is then
//!   evaluated with the sender as the responder of a new connection. A TFTP match creates the state *Tftp*, which rules
//!   see as port 69.
//!
//! A later drop (`mtu`, `no_route`, `ecn`) does not undo the transition. An entry is live until its state's timeout has
//! passed since its last refresh. The datapath may refresh an entry up to 2 s late.
//!
//! The rules of one direction are evaluated in order. A rule matches if all of these hold:
//!
//! * It has no subject, or its subject is one of the local endpoint's groups.
//! * Its peer is any, one of the remote side's groups, or a prefix that contains the remote address.
//! * Its protocol matches, with the responder's port or the packet's ICMP type and code. Packets of a live echo
//!   connection count as 8/0 or 128/0.
//!
//! An `Audit` rule only counts. Consecutive rules of one policy with non-decreasing versions form a run and decide
//! together. Each version's verdict is its first matching rule that is not an audit. The run denies if any version
//! denies, and allows if all of the policy's versions allow. Otherwise the next run is evaluated, and after the last
//! one the domain's default policy decides.
//!
//! # K: conntrack states
//!
//! | state | timeout | transitions |
//! |---|---|---|
//! | *Opening* (TCP) | 60 s | RST: *Closed*. From the responder, FIN: *Closing*; SYN: *Opened*; ACK: *Established* |
//! | *Opened* | 60 s | RST: *Closed*; FIN: *Closing*; ACK from the initiator: *Established* |
//! | *Established* | 7,440 s | RST: *Reset*; FIN: *Closing* |
//! | *Closing* | 240 s | RST: *Reset*; FIN from the side that did not send the first FIN: *Closed* |
//! | *Reset* (like *Closed* in C4) | 7,440 s | FIN: *Closing*; ACK: *Established* |
//! | *Closed* | 10 s | |
//! | *OneWay* (UDP, SCTP, others) | 120 s | any packet from the responder: *TwoWay* |
//! | *TwoWay* | 300 s | |
//! | *Tftp* | 120 s | |
//! | *Echo* (protocols 1 and 58) | 60 s | |
//!
//! A packet counts as the first of RST, FIN, SYN and ACK that it has set. Transitions apply to both directions unless
//! one is named, and any other packet leaves the state unchanged. A new connection starts in *Opening*, *OneWay* or
//! *Echo*, whatever the flags of its first packet.
//!
//! # I: ICMP errors that Fabric generates
//!
//! Errors go only to a local sending workload, never to the sender of a tunnelled packet. None is sent for an ICMP
//! error or redirect (ICMP 3, 4, 5, 11, 12; ICMPv6 below 128, and 137), a later fragment, or a multicast or unspecified
//! source. A token bucket limits each endpoint to 100 errors per second, with a burst of 100. Above that, the packet is
//! dropped silently.
//!
//! * Ethernet: from the frame's destination MAC to the port's MAC.
//! * IP: to the packet's source, with TTL or hop limit 64. The source is the router's lowest address of that family in
//!   the sender's segment that is not link-local, or else the packet's destination. IPv4 has traffic class 0,
//!   identification 0 and DF. IPv6 has traffic class and flow label 0.
//! * Quote: the packet as received. The minimum is the IPv4 header with options, or the 40-byte IPv6 header, plus 8
//!   bytes, or the whole packet if that is shorter. The maximum is 548 bytes (IPv6: 1,232). The model quotes the
//!   minimum.
//! * "Fragmentation needed" (3/4) has the MTU in the last two bytes of its header, and "packet too big" (2/0) in the
//!   last four. Other errors have 0 there.
//!
//! # Counters
//!
//! A drop counts one packet and the bytes of the frame as received, including any tunnel headers. A drop of a
//! workload's frame is attributed to its endpoint, except at P1. A drop of a tunnelled packet is unattributed before
//! T6, attributed to the domain from T6 on, and to the destination endpoint after T17 unless the frame is flooded. A
//! flood copy that is not made counts as a drop too.
//!
//! An audit rule counts each packet that it matches, with the bytes of the IP packet. The initiator's rules are
//! evaluated first, and the responder's only if those allow. A version's evaluation stops once it allows, and all
//! evaluation stops at a verdict. The datapath evaluates rules only on a flow cache miss, so it counts fewer packets.
//!
//! A frame sent to a workload's interface passes only if it has the datapath's mark. Frames from the host's own stack
//! are dropped as `not_forwarded`, and counted for the endpoint (`Model::to_endpoint`).

pub mod account;
mod host;
mod journey;
pub(crate) mod local;
pub mod nat;
pub(crate) mod parse;
mod port;
mod provider;
pub mod reason;
pub(crate) mod stage;
pub mod trace;
mod tunnel;
pub mod verdict;

// Re-exports that keep the module paths of earlier releases valid.
pub use self::parse::outer;

use std::collections::BTreeMap;
use std::time::Duration;

use membership::id::NodeId;

use self::local::icmp_error::Limits;
use self::port::Sender;
use self::stage::admission::HostState;
use self::stage::fragment::EntryPoint;
use crate::types::name::{DomainName, EndpointName, Mac, Vni};

pub use self::parse::outer::Tunnelled;
pub use account::{Account, Audit};
pub use host::Host;
pub use reason::Reason;
pub use verdict::Verdict;

/// Length of an Ethernet header.
const ETHERNET: usize = 14;
/// Ethertype of ARP (RFC 826).
const ARP: u16 = 0x0806;

/// A cluster of hosts with their forwarding and connection state. For tests only: memory grows with every connection
/// and fragment.
#[derive(Debug, Clone, Default)]
pub struct Model {
    hosts: BTreeMap<NodeId, Host>,
    states: BTreeMap<NodeId, HostState>,
    limits: BTreeMap<NodeId, Limits>,
}

/// Identifies the workload port on which a frame arrives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ingress {
    pub host: NodeId,
    pub domain: DomainName,
    pub endpoint: EndpointName,
    /// The MAC address of the host side of the link; `None` for a tap.
    pub host_mac: Option<Mac>,
}

impl Model {
    /// Creates a model of these hosts, without connection state.
    pub fn of(hosts: impl IntoIterator<Item = (NodeId, Host)>) -> Self {
        Self {
            hosts: hosts.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Gives access to a host's configuration. Its connection state is not affected.
    pub fn host_mut(&mut self, host: NodeId) -> Option<&mut Host> {
        self.hosts.get_mut(&host)
    }

    /// Removes a host's conntrack and fragment state of domains that it no longer serves, and the fragment state of
    /// endpoints that left. The datapath does the same when it reuses their local IDs.
    pub fn prune_state(&mut self, host: NodeId) {
        let (Some(memory), Some(host)) = (self.states.get_mut(&host), self.hosts.get(&host)) else {
            return;
        };
        let domain = |name: &DomainName| host.domains.get(name).filter(|domain| !domain.networks.is_empty());
        memory.connections.retain(|name| domain(name).is_some());
        memory
            .fragments
            .retain(|name, entry_point| match (domain(name), entry_point) {
                (Some(domain), EntryPoint::Port(endpoint)) => domain.ports.contains_key(endpoint),
                (domain, EntryPoint::Tunnel(_)) => domain.is_some(),
                (None, EntryPoint::Port(_)) => false,
            });
    }

    /// Processes a frame that a workload sends at `now`.
    #[must_use]
    pub fn from_endpoint(&mut self, ingress: &Ingress, frame: &[u8], now: Duration) -> Verdict {
        let sender = match Sender::of(self.hosts.get(&ingress.host), ingress) {
            Ok(sender) => sender.with_source(frame),
            Err(reason) => {
                self.states.entry(ingress.host).or_default().account = Account::default();
                return Verdict::dropped(reason);
            }
        };
        let memory = self.states.entry(ingress.host).or_default();
        memory.account = Account {
            owner: Some((ingress.domain.clone(), Some(ingress.endpoint.clone()))),
            ..Account::default()
        };
        let limits = self.limits.entry(ingress.host).or_default();
        sender
            .send(memory, frame, now)
            .unwrap_or_else(|stop| stop.verdict(limits, &sender, frame, now))
    }

    /// Processes a frame of an uncached flow from a workload whose slow-path quota is exhausted (P1, P1a).
    #[must_use]
    pub fn from_exhausted(&mut self, ingress: &Ingress) -> Verdict {
        self.drop_at_port(ingress, Reason::UnknownPort, Reason::RateLimit)
    }

    /// Processes a frame sent to a workload's interface. It passes only if it has the datapath's mark.
    #[must_use]
    pub fn to_endpoint(&mut self, ingress: &Ingress, marked: bool) -> Verdict {
        let verdict = self.drop_at_port(ingress, Reason::NotForwarded, Reason::NotForwarded);
        if marked { Verdict::Pass } else { verdict }
    }

    /// Drops a frame with the reason `known` if the interface is a programmed port, and `unknown` otherwise.
    fn drop_at_port(&mut self, ingress: &Ingress, unknown: Reason, known: Reason) -> Verdict {
        let is_known = Sender::of(self.hosts.get(&ingress.host), ingress).is_ok();
        let owner = is_known.then(|| (ingress.domain.clone(), Some(ingress.endpoint.clone())));
        self.states.entry(ingress.host).or_default().account = Account {
            owner,
            ..Account::default()
        };
        Verdict::dropped(if is_known { known } else { unknown })
    }

    /// Processes a packet, with its Ethernet header, that a host receives from the underlay at `now`.
    #[must_use]
    pub fn from_underlay(&mut self, host: NodeId, packet: &[u8], now: Duration) -> Verdict {
        let Some(vtep) = self.hosts.get(&host).and_then(|host| host.vtep.as_ref()) else {
            return Verdict::Pass;
        };
        match outer::parse(vtep, packet) {
            Some(tunnelled) => self.from_tunnel(host, &tunnelled, now),
            None => {
                self.states.entry(host).or_default().account = Account::default();
                Verdict::Pass
            }
        }
    }

    /// Processes a tunnel packet addressed to the host (T1 onwards).
    #[must_use]
    pub fn from_tunnel(&mut self, host: NodeId, tunnelled: &Tunnelled<'_>, now: Duration) -> Verdict {
        let memory = self.states.entry(host).or_default();
        memory.account = Account::default();
        let Some(host) = self.hosts.get(&host) else {
            return Verdict::dropped(Reason::UnknownVtep);
        };
        tunnel::from_tunnel(host, memory, tunnelled, now).unwrap_or_else(Verdict::dropped)
    }

    /// Processes an untagged frame from the VLAN of the provider network with this VNI.
    #[must_use]
    pub fn from_vlan(&mut self, host: NodeId, vni: Vni, frame: &[u8], now: Duration) -> Verdict {
        let memory = self.states.entry(host).or_default();
        memory.account = Account::default();
        let Some((host, domain)) = self
            .hosts
            .get(&host)
            .and_then(|host| Some((host, host.domain_of_vni(vni)?)))
        else {
            return Verdict::Pass;
        };
        memory.account.owner = Some((domain.domain.clone(), None));
        tunnel::Arrival {
            host,
            domain,
            vni,
            tunnelled: None,
        }
        .receive_from_vlan(memory, frame, now)
        .unwrap_or_else(Verdict::dropped)
    }
}

impl Model {
    /// The counter updates for the last packet that a host processed.
    #[must_use]
    pub fn account(&self, host: NodeId) -> Account {
        let memory = self.states.get(&host);
        memory.map(|memory| memory.account.clone()).unwrap_or_default()
    }

    /// The level of a workload's ICMP error token bucket at `now`, as the time that its tokens take to accrue.
    #[must_use]
    pub fn icmp_tokens(&self, ingress: &Ingress, now: Duration) -> Duration {
        let owner = (ingress.domain.clone(), ingress.endpoint.clone());
        let limits = self.limits.get(&ingress.host);
        limits.map_or_else(
            || Limits::default().tokens(&owner, now),
            |limits| limits.tokens(&owner, now),
        )
    }
}

/// Whether a MAC address is broadcast or multicast (IEEE 802-2014 section 8.2).
fn is_multicast_mac(mac: [u8; 6]) -> bool {
    mac[0] & 1 == 1
}
