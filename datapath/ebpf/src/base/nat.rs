//! The part of the packet context that translation uses.

use datapath_common::nat::{BlockKey, Choice, NatKey, ServiceKey, StationChoice, TcpMark, TimeWaitKey, Translation};
use datapath_common::{ConnectionKey, FlowKey, NeighbourKey};

use super::words::copy;

#[repr(C)]
pub struct Nat {
    /// The packet has passed the program `steer` or `dnat`.
    pub looked_up: bool,
    /// It uses a floating IP.
    pub floating: bool,
    /// It answers a connection that the outside opened.
    pub answers: bool,
    /// It waits in the daemon for more SNAT ports.
    pub held: bool,
    /// The packet comes from outside.
    pub inbound: bool,
    /// It is routed to the gateway.
    pub outbound: bool,
    /// `leaves` applies, and `Walk::key` is the real tuple.
    pub translated: bool,
    /// `entry` and `opposite` are its connection's translations.
    pub stateful: bool,
    /// They existed, so their connection is the conntrack entry that was copied last.
    pub tracked: bool,
    /// They are in `TRANSLATIONS`.
    pub permanent: bool,
    /// The decision uses state that changes without invalidating a cache, or that expires unless the pipeline uses it.
    pub soft_state: bool,
    /// The echo that an ICMP error quotes is a request. Valid only if it quotes an echo.
    pub quotes_request: bool,
    /// The flow cache key.
    pub arrived: FlowKey,
    /// The tuple as it arrived. For an ICMP error it is the reverse of the quoted tuple.
    pub subject: ConnectionKey,
    /// The same tuple as it leaves.
    pub leaves: ConnectionKey,
    pub real_ports: u32,
    /// Offset of the transport header that an ICMP error quotes.
    pub quoted_upper: u32,
    pub entry: Translation,
    pub opposite: Translation,
    pub search: Search,
    /// Map keys and values, kept here to save stack.
    pub key: ConnectionKey,
    pub table_key: NatKey,
    pub service_key: ServiceLookup,
    pub choice: Choice,
    pub station_choice: StationChoice,
    pub neighbour: NeighbourKey,
    pub time_wait: TimeWaitKey,
    /// The numbers of this TCP segment, and its options.
    pub mark: TcpMark,
    pub options: [u8; 64],
    /// The acknowledgement number of a TCP segment from outside that has no translation.
    pub acknowledged: [u8; 4],
}

/// A key of `SOURCE_RANGES`, whose end is one of `SERVICE_BACKENDS`.
#[repr(C)]
pub struct ServiceLookup {
    pub prefix_length: u32,
    pub key: ServiceKey,
}

/// The search for a free source port.
#[repr(C)]
pub struct Search {
    pub block: BlockKey,
    /// Ports per block; 0 if the ports are one range from `first`.
    pub block_size: u32,
    pub first: u32,
    pub ports: u32,
    /// In mode `host`: the common ports, and the distance from their end to the domain's own slice.
    pub common: u32,
    pub gap: u32,
    /// A recent search found no fresh port, so this one does not insist on one.
    pub scarce: bool,
    /// No port is safe to use, so any will do whose connection has ended.
    pub last_resort: bool,
    /// Position of the port being tried.
    pub position: u32,
    pub attempts: u32,
    /// `TRANSLATION_*` of the entries to create.
    pub flags: u32,
    /// The domain in the key of replies.
    pub reply_domain: u32,
}

/// Writes the reverse of a tuple.
#[inline(always)]
pub fn reverse_into(to: &mut ConnectionKey, from: &ConnectionKey) {
    (to.domain, to.protocol, to.ports) = (from.domain, from.protocol, from.ports.rotate_left(16));
    copy(&mut to.source, &from.destination);
    copy(&mut to.destination, &from.source);
}
