//! Decides whether an IP packet may pass: sanity checks, conntrack and policy (checks M, F, G, E and C).

use std::time::Duration;

use super::conntrack::{Connections, Lookup, Side, State};
use super::fragment::{EntryPoint, Fragments};
use super::owner::{SenderKey, is_martian};
use super::policy::{self, End, MatchFields};
use super::related;
use crate::forwarding::{Direction, Forwarding};
use crate::model::account::Account;
use crate::model::parse::ip::{Fragment, Ip};
use crate::model::parse::transport::{ACK, Content, FIN, Message, RST, SYN, TCP, Transport, Tuple, UDP, tcp_flags};
use crate::model::{Reason, is_multicast_mac};

/// A host's conntrack and fragment state.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostState {
    pub(crate) connections: Connections,
    pub(crate) fragments: Fragments,
    /// The counter updates for the last packet.
    pub(crate) account: Account,
}

/// An IP packet that has passed the martian, fragment and TCP flag checks.
#[derive(Debug)]
pub(crate) struct CheckedPacket<'a> {
    pub(crate) domain: &'a Forwarding,
    pub(crate) entrance: EntryPoint,
    pub(crate) ip: &'a Ip<'a>,
    /// The packet's upper-layer header, or that of its first fragment.
    pub(crate) transport: Transport,
    pub(crate) now: Duration,
}

impl<'a> CheckedPacket<'a> {
    /// Runs the martian, fragment and TCP flag checks. `is_bum` is true for a broadcast or multicast frame.
    pub(crate) fn check(
        memory: &HostState,
        domain: &'a Forwarding,
        entry_point: EntryPoint,
        (ip, is_bum): (&'a Ip<'a>, bool),
        now: Duration,
    ) -> Result<Self, Reason> {
        if is_martian(ip.source, ip.destination, is_bum) {
            return Err(Reason::Martian);
        }
        if matches!(ip.fragment, Fragment::First(_)) && ip.upper.len() < ip.min_first_fragment_len() {
            return Err(Reason::TinyFragment);
        }
        let transport = memory.fragments.transport(&domain.domain, &entry_point, ip, now)?;
        let valid = [SYN, SYN | ACK, ACK, ACK | FIN, RST, RST | ACK];
        if tcp_flags(ip).is_some_and(|flags| !valid.contains(&flags)) {
            return Err(Reason::TcpFlags);
        }
        Ok(Self {
            domain,
            entrance: entry_point,
            ip,
            transport,
            now,
        })
    }

    /// Applies conntrack and policy, or the related-connection check if the packet is an ICMP error.
    pub(crate) fn admit(
        &self,
        memory: &mut HostState,
        sender: SenderKey,
        source: End<'_>,
        destination: End<'_>,
    ) -> Result<(), Reason> {
        if self.transport.message() == Some(Message::Error) {
            return related::check(&memory.connections, self, sender);
        }
        if self.transport.content == Content::Unknown {
            let tuple = Tuple::of(self.ip.source, self.ip.destination, self.transport);
            let allowed = |side| self.allowed(Lookup::of(tuple, side, None), source, destination, &mut memory.account);
            return [Side::Initiator, Side::Responder]
                .into_iter()
                .any(allowed)
                .then_some(())
                .ok_or(Reason::FragmentState);
        }
        let mut lookup = self.lookup_connection(&mut memory.connections)?;
        memory.account.length = self.ip.packet.len();
        let mut allowed = self.allowed(lookup, source, destination, &mut memory.account);
        if !allowed
            && lookup.state.is_none()
            && self.transport.protocol == UDP
            && let Some(expected) = memory
                .connections
                .expected(&self.domain.domain, lookup.initiator, self.now)
            && self.allowed(expected, source, destination, &mut memory.account)
        {
            (lookup, allowed) = (expected, true);
        }
        if !allowed {
            if let Some(state) = lookup.state.or(lookup.replaced) {
                let domain = &self.domain.domain;
                memory.connections.set(domain, lookup.initiator, state, self.now);
            }
            return Err(Reason::Policy);
        }
        if let Some(state) = self.next_state(lookup) {
            let domain = &self.domain.domain;
            memory.connections.set(domain, lookup.initiator, state, self.now);
        }
        self.record_fragment(memory);
        Ok(())
    }

    /// The protocol fields that rules match for a flooded packet, which has no connection.
    pub(crate) fn match_fields(&self) -> MatchFields<'static> {
        let tuple = Tuple::of(self.ip.source, self.ip.destination, self.transport);
        MatchFields::for_packet(tuple, false, self.transport)
    }

    /// Records a broadcast or multicast request, so that replies are accepted (B2a).
    pub(crate) fn expect_replies(&self, memory: &mut HostState, frame: &[u8]) {
        let is_request =
            self.transport.protocol == UDP || matches!(self.transport.message(), Some(Message::Request(_)));
        if is_request
            && self.transport.content != Content::Unknown
            && frame.first_chunk().copied().is_some_and(is_multicast_mac)
        {
            let request = Tuple::of(self.ip.source, self.ip.destination, self.transport).with_any_destination();
            memory
                .connections
                .set(&self.domain.domain, request, State::first(self.transport), self.now);
        }
    }

    /// Records the packet in the fragment table if it is a first fragment.
    pub(crate) fn record_fragment(&self, memory: &mut HostState) {
        let (domain, fragments) = (&self.domain.domain, &mut memory.fragments);
        fragments.record(domain, &self.entrance, self.ip, self.transport, self.now);
    }

    /// Looks up the packet's connection and direction (C1 to C5).
    fn lookup_connection(&self, connections: &mut Connections) -> Result<Lookup, Reason> {
        let tuple = Tuple::of(self.ip.source, self.ip.destination, self.transport);
        let domain = &self.domain.domain;
        let of = Lookup::of;
        match self.transport.message() {
            Some(Message::Request(_)) => Ok(of(tuple, Side::Initiator, connections.live(domain, tuple, self.now))),
            Some(Message::Reply(_)) => {
                let initiator = tuple.reversed();
                let live = connections.live(domain, initiator, self.now);
                live.map(|state| of(initiator, Side::Responder, Some(state)))
                    .or_else(|| connections.expected(domain, tuple, self.now))
                    .ok_or(Reason::Unrelated)
            }
            Some(Message::Other | Message::Error) => Ok(of(tuple, Side::Initiator, None)),
            None => {
                let flags = tcp_flags(self.ip);
                let lookup = connections.lookup(domain, tuple, flags, self.now);
                let reset = flags.is_some_and(|flags| flags & RST != 0);
                if lookup.state.is_none() && reset {
                    return Err(Reason::Unrelated);
                }
                Ok(lookup)
            }
        }
    }

    /// Evaluates the initiator's egress rules and the responder's ingress rules (C6).
    fn allowed(&self, lookup: Lookup, source: End<'_>, destination: End<'_>, account: &mut Account) -> bool {
        let (initiator, responder) = match lookup.side {
            Side::Initiator => (source, destination),
            Side::Responder => (destination, source),
        };
        let request = match lookup.state {
            Some(State::Tftp) => lookup.initiator.to_tftp(),
            _ => lookup.initiator,
        };
        let what = MatchFields::for_packet(
            request,
            lookup.state.is_some() || lookup.side == Side::Responder,
            self.transport,
        );
        let mut permits = |direction, ends: (End<'_>, End<'_>)| {
            !ends.0.evaluated || policy::allows(self.domain, direction, ends, what, &mut account.audits)
        };
        permits(Direction::Egress, (initiator, responder)) && permits(Direction::Ingress, (responder, initiator))
    }

    /// Whether this is a mid-stream TCP packet from an endpoint that migrated here (C9).
    fn is_resumed(&self) -> bool {
        let EntryPoint::Port(endpoint) = &self.entrance else {
            return false;
        };
        let moved = self.domain.ports.get(endpoint).is_some_and(|port| port.options.moved);
        moved && self.transport.protocol == TCP && tcp_flags(self.ip) != Some(SYN)
    }

    /// The connection's state after this packet, or `None` if the packet is not tracked.
    fn next_state(&self, lookup: Lookup) -> Option<State> {
        if matches!(self.transport.message(), Some(Message::Other)) {
            return None;
        }
        Some(match lookup.state {
            Some(state) => state.step(lookup.side, tcp_flags(self.ip)),
            None if self.is_resumed() => return None,
            None => State::first(self.transport),
        })
    }
}
