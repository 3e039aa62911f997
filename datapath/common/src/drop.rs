//! Drop reasons. The eBPF programs, the metrics and the command line all use these numbers and names. Numbers are never
//! reused.

macro_rules! reasons {
    ($($(#[doc = $text:literal])+ $name:ident = $number:literal, $label:literal;)+) => {
        /// Why a packet was dropped.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u32)]
        pub enum Reason { $($(#[doc = $text])+ $name = $number,)+ }

        impl Reason {
            /// All reasons, in numeric order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// The name that operators see.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $label,)+ }
            }

            /// The reason with this number.
            #[must_use]
            pub const fn from_number(number: u32) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }
        }
    };
}

reasons! {
    /// The frame is shorter than its headers require.
    Truncated = 1, "truncated";
    /// A header has an invalid version, header length or total length.
    Malformed = 2, "malformed";
    /// The interface has no programmed endpoint.
    UnknownPort = 3, "unknown_port";
    /// The source MAC address is not the endpoint's.
    SourceMac = 4, "source_mac";
    /// The source IP address is not the endpoint's.
    SourceAddress = 5, "source_address";
    /// ARP or ND claims an address that is not the endpoint's.
    NeighbourSpoof = 6, "neighbour_spoof";
    /// No endpoint has the address that ARP or ND asks for.
    UnknownNeighbour = 7, "unknown_neighbour";
    /// The destination MAC address is unknown.
    UnknownDestination = 8, "unknown_destination";
    /// The frame is addressed to the host side of the workload's link.
    HostLink = 9, "host_link";
    /// A broadcast or multicast frame has no receiver, or is link-local.
    Multicast = 10, "multicast";
    /// The EtherType is not forwarded.
    EtherType = 11, "ether_type";
    /// The domain's policy denies the packet.
    Policy = 12, "policy";
    /// The packet exceeds the network's or the path's MTU.
    Mtu = 13, "mtu";
    /// The tunnel's outer source is not a host of the cluster.
    UnknownVtep = 14, "unknown_vtep";
    /// The VNI is not in use on this host.
    UnknownVni = 15, "unknown_vni";
    /// A VXLAN header without the I flag.
    VxlanFlags = 16, "vxlan_flags";
    /// The inner source MAC or IP address is not attached at the sending host.
    WrongVtep = 17, "wrong_vtep";
    /// The destination of a tunnelled frame is not on this host (split horizon).
    NotHere = 18, "not_here";
    /// There is no underlay route to the remote host.
    NoRoute = 19, "no_route";
    /// The kernel refused to rewrite or redirect the packet.
    Kernel = 20, "kernel";
    /// The host's own stack sent the packet on a workload's interface.
    NotForwarded = 21, "not_forwarded";
    /// Outer CE on an inner packet that is not ECN-capable (RFC 6040 section 4.2).
    Ecn = 22, "ecn";
    /// A fragment of an outer packet (RFC 7348 section 4.3).
    OuterFragment = 23, "outer_fragment";
    /// A workload sent a router advertisement or a DHCP server reply.
    RogueServer = 24, "rogue_server";
    /// Duplicate address detection for the sender's own address, which correctly gets no reply.
    DadProbe = 25, "dad_probe";
    /// A tail call found no program.
    NoProgram = 26, "no_program";
    /// A gratuitous ARP or unsolicited NA for the endpoint's own address, which all hosts already know.
    Gratuitous = 27, "gratuitous";
    /// An invalid combination of TCP flags.
    TcpFlags = 28, "tcp_flags";
    /// A later fragment whose first fragment was not seen or was dropped.
    FragmentState = 29, "fragment_state";
    /// A first fragment without its upper-layer header, or a later one that would overwrite it (RFC 3128, RFC 8200).
    TinyFragment = 30, "tiny_fragment";
    /// A loopback, unspecified or reserved address, or a source equal to the destination.
    Martian = 31, "martian";
    /// The TTL or hop limit expired at the router.
    TtlExceeded = 32, "ttl_exceeded";
    /// The router has no route to the destination.
    Unroutable = 33, "unroutable";
    /// A blackhole route.
    Blackhole = 34, "blackhole";
    /// The endpoint exceeded a rate limit, such as that of ICMP errors, BUM frames, slow-path packets or punts.
    RateLimit = 35, "rate_limit";
    /// An ICMP error that quotes no tracked connection of the domain, or an unsolicited reply.
    Unrelated = 36, "unrelated";
    /// An unsupported Geneve version (RFC 8926 section 3.4).
    GeneveVersion = 37, "geneve_version";
    /// A Geneve header with an unknown critical option, or with inconsistent option lengths.
    GeneveOption = 38, "geneve_option";
    /// A Geneve control packet (O bit).
    GeneveControl = 39, "geneve_control";
    /// The Geneve payload is not an Ethernet frame.
    GeneveProtocol = 40, "geneve_protocol";
    /// The packet is addressed to the router, which does not serve that protocol or port.
    RouterPort = 41, "router_port";
    /// A function of the domain's chain dropped the packet.
    Function = 42, "function";
    /// A fail-closed function is missing or returned an invalid verdict.
    FunctionFailed = 43, "function_failed";
    /// The kernel dropped the packet on receipt at a Fabric interface.
    DeviceReceive = 44, "device_receive";
    /// The kernel dropped the packet on transmission at a Fabric interface.
    DeviceTransmit = 45, "device_transmit";
    /// A GSO packet that is already encapsulated, on a host without a kernel tunnel device to segment it.
    Unsegmentable = 46, "unsegmentable";
    /// A tunnel packet to an address of this host that is not its tunnel address.
    OtherAddress = 47, "other_address";
    /// The destination IP address belongs to a different FDB entry than the destination MAC address.
    DestinationAddress = 48, "destination_address";
    /// A VXLAN header with a reserved bit set, in strict mode. By default they are ignored (RFC 7348 section 5).
    VxlanReserved = 49, "vxlan_reserved";
    /// The outer UDP and IP lengths disagree.
    OuterLength = 50, "outer_length";
    /// The outer TTL or hop limit is 0.
    OuterTtl = 51, "outer_ttl";
    /// The outer IPv4 header's checksum is wrong.
    OuterChecksum = 52, "outer_checksum";
    /// The port is a standby port, whose endpoint has not migrated here yet.
    Standby = 53, "standby";
    /// A DHCP or DNS request that cannot be parsed.
    ServiceMalformed = 54, "service_malformed";
    /// A DHCP or DNS request that is not for this server, or from a client that it does not serve.
    ServiceRefused = 55, "service_refused";
    /// The endpoint has too many requests, connections or forwarded queries pending in the daemon.
    ServiceBusy = 56, "service_busy";
    /// A path probe or self-test frame with an invalid length, magic, version or kind, or any self-test frame on a host
    /// without a VXLAN device.
    ProbeMalformed = 60, "probe_malformed";
    /// A host exceeded the rate limit for path probes or self-test frames.
    ProbeRate = 61, "probe_rate";
    /// A probe reply that matches no outstanding probe.
    ProbeUnexpected = 62, "probe_unexpected";
    /// No SNAT port is free for this destination.
    PortsExhausted = 63, "ports_exhausted";
    /// Nothing uses this external address and port.
    NoTranslation = 64, "no_translation";
    /// The load balancer has no backend.
    NoBackend = 65, "no_backend";
    /// The gateway node has no external interface or no next hop.
    NoGateway = 66, "no_gateway";
    /// A packet from outside has an internal source address, or an outbound packet's source cannot be translated.
    GatewaySource = 67, "gateway_source";
    /// An outbound packet to a node or a tunnel port.
    GatewayDestination = 68, "gateway_destination";
    /// A frame to or from an appliance or mirror target that matches no step, port or steered connection.
    ChainTransit = 69, "chain_transit";
    /// The connection has lost its backend or its external address. A TCP sender gets a reset.
    StaleConnection = 70, "stale_connection";
    /// The domain has as many established connections on this host as its quota permits.
    ConnectionQuota = 71, "connection_quota";
    /// The packet must be encrypted, but there is no encrypted tunnel to the remote host.
    NoEncryption = 72, "no_encryption";
    /// A clear tunnel packet for a domain that requires encryption.
    NotEncrypted = 73, "not_encrypted";
    /// The interface of a provider network is missing, or `[providers]` does not name it.
    NoProvider = 74, "no_provider";
    /// The client is not in the load balancer's `sourceRanges`.
    SourceRange = 75, "source_range";
}

#[cfg(test)]
mod tests {
    extern crate std;

    use super::*;
    use std::format;

    #[test]
    fn every_reason_is_documented() {
        let document = include_str!("../../DROPS.md");
        for reason in Reason::ALL {
            let row = format!("\n| {} | `{}` | ", *reason as u32, reason.name());
            assert!(document.contains(&row), "{} is not in DROPS.md", reason.name());
        }
        let rows = document
            .lines()
            .filter(|line| line.starts_with("| ") && line.contains("` |"))
            .count();
        assert_eq!(rows, Reason::ALL.len(), "DROPS.md has a row for an unknown reason");
    }
}
