//! Drop reasons, with the names of the datapath's counters.

macro_rules! reasons {
    ($($(#[doc = $text:literal])+ $name:ident = $label:literal;)+) => {
        /// Why a packet is dropped.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason { $($(#[doc = $text])+ $name,)+ }

        impl Reason {
            /// Every reason.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// The name that operators see.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $label,)+ }
            }
        }
    };
}

reasons! {
    /// The frame or one of its headers ends early.
    Truncated = "truncated";
    /// A header has invalid or inconsistent fields.
    Malformed = "malformed";
    /// The interface has no programmed endpoint.
    UnknownPort = "unknown_port";
    /// Source MAC is not the endpoint's.
    SourceMac = "source_mac";
    /// Source address is not the endpoint's.
    SourceAddress = "source_address";
    /// ARP or ND claims an address that is not the endpoint's, or tunnelled ND comes from the router's MAC.
    NeighbourSpoof = "neighbour_spoof";
    /// No endpoint has the requested address or the next hop.
    UnknownNeighbour = "unknown_neighbour";
    /// The destination MAC is unknown or the sender's own.
    UnknownDestination = "unknown_destination";
    /// The destination IP address and MAC address have different owners.
    DestinationAddress = "destination_address";
    /// The frame is addressed to the host side of the workload's link.
    HostLink = "host_link";
    /// A BUM frame has no receiver, or has a reserved link-local destination.
    Multicast = "multicast";
    /// A VLAN tag, or a non-IP frame under default deny.
    EtherType = "ether_type";
    /// A rule or the default policy denies the packet.
    Policy = "policy";
    /// The packet exceeds the network or path MTU.
    Mtu = "mtu";
    /// The outer source address is not a known host's.
    UnknownVtep = "unknown_vtep";
    /// The VNI is not in use here.
    UnknownVni = "unknown_vni";
    /// A VXLAN header without the I flag.
    VxlanFlags = "vxlan_flags";
    /// The inner source is not attached at the sending host.
    WrongVtep = "wrong_vtep";
    /// A tunnelled frame for an endpoint that is not on this host (split horizon).
    NotHere = "not_here";
    /// No tunnel or underlay route to the remote host.
    NoRoute = "no_route";
    /// Outer CE on an inner packet that is not ECN-capable (RFC 6040 section 4.2).
    Ecn = "ecn";
    /// A fragment of an outer packet (RFC 7348 section 4.3).
    OuterFragment = "outer_fragment";
    /// A router advertisement or a DHCP server's answer.
    RogueServer = "rogue_server";
    /// ARP or ND for the sender's own address (duplicate address detection).
    DadProbe = "dad_probe";
    /// An ARP or ND announcement or reply for an address that all hosts already know.
    Gratuitous = "gratuitous";
    /// An invalid combination of TCP flags.
    TcpFlags = "tcp_flags";
    /// A later fragment whose first one was not seen or was dropped.
    FragmentState = "fragment_state";
    /// A first fragment without its upper-layer header, or a later one that would overwrite it (RFC 3128, RFC 8200).
    TinyFragment = "tiny_fragment";
    /// A loopback, unspecified or reserved address, or a source equal to the destination.
    Martian = "martian";
    /// TTL or hop limit ran out at the router.
    TtlExceeded = "ttl_exceeded";
    /// The router has no route to the destination.
    Unroutable = "unroutable";
    /// A blackhole route.
    Blackhole = "blackhole";
    /// An ICMP error that quotes no tracked connection, or an unsolicited echo reply or TCP RST.
    Unrelated = "unrelated";
    /// An unsupported Geneve version.
    GeneveVersion = "geneve_version";
    /// A critical Geneve option, or inconsistent option lengths.
    GeneveOption = "geneve_option";
    /// A Geneve control packet.
    GeneveControl = "geneve_control";
    /// A Geneve payload that is not Ethernet.
    GeneveProtocol = "geneve_protocol";
    /// A VXLAN header with a reserved bit set, on a strict host.
    VxlanReserved = "vxlan_reserved";
    /// The outer UDP and IP lengths disagree.
    OuterLength = "outer_length";
    /// The outer TTL or hop limit is 0.
    OuterTtl = "outer_ttl";
    /// The outer IPv4 header's checksum is wrong.
    OuterChecksum = "outer_checksum";
    /// The host's own stack sent the frame on a workload's interface.
    NotForwarded = "not_forwarded";
    /// The endpoint exceeded a quota.
    RateLimit = "rate_limit";
    /// An invalid path probe.
    ProbeMalformed = "probe_malformed";
    /// A reply that matches no outstanding path probe.
    ProbeUnexpected = "probe_unexpected";
    /// The packet is addressed to the router, which does not serve its protocol or port.
    RouterPort = "router_port";
}
