//! Decides whether an IP packet may pass: sanity checks, conntrack and policy (checks M, F, G, E and C).

use std::time::Duration;

use super::conntrack::{Connections, Side, Standing, State};
use super::fragment::{Entrance, Fragments};
use super::owner::{Speaker, is_martian};
use super::policy::{self, End, Spoken};
use super::related;
use crate::forwarding::{Direction, Forwarding};
use crate::model::account::Account;
use crate::model::parse::ip::{Fragment, Ip};
use crate::model::parse::transport::{ACK, Content, FIN, Message, RST, SYN, TCP, Transport, Tuple, UDP, tcp_flags};
use crate::model::{Reason, is_group};

/// A host's conntrack and fragment state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory {
    pub(crate) connections: Connections,
    pub(crate) fragments: Fragments,
    /// The counter updates for the last packet.
    pub(crate) account: Account,
}

/// An IP packet that has passed the martian, fragment and TCP flag checks.
#[derive(Debug)]
pub(crate) struct Passenger<'a> {
    pub(crate) domain: &'a Forwarding,
    pub(crate) entrance: Entrance,
    pub(crate) ip: &'a Ip<'a>,
    /// The packet's upper-layer header, or that of its first fragment.
    pub(crate) transport: Transport,
    pub(crate) now: Duration,
}

impl<'a> Passenger<'a> {
    /// Runs the martian, fragment and TCP flag checks. `everybody` is true for a broadcast or multicast frame.
    pub(crate) fn board(
        memory: &Memory,
        domain: &'a Forwarding,
        entrance: Entrance,
        (ip, everybody): (&'a Ip<'a>, bool),
        now: Duration,
    ) -> Result<Self, Reason> {
        if is_martian(ip.source, ip.destination, everybody) {
            return Err(Reason::Martian);
        }
        if matches!(ip.fragment, Fragment::First(_)) && ip.upper.len() < ip.least_first() {
            return Err(Reason::TinyFragment);
        }
        let transport = memory.fragments.transport(&domain.domain, &entrance, ip, now)?;
        let valid = [SYN, SYN | ACK, ACK, ACK | FIN, RST, RST | ACK];
        if tcp_flags(ip).is_some_and(|flags| !valid.contains(&flags)) {
            return Err(Reason::TcpFlags);
        }
        Ok(Self {
            domain,
            entrance,
            ip,
            transport,
            now,
        })
    }

    /// Applies conntrack and policy, or the related-connection check if the packet is an ICMP error.
    pub(crate) fn admit(
        &self,
        memory: &mut Memory,
        speaker: Speaker,
        source: End<'_>,
        destination: End<'_>,
    ) -> Result<(), Reason> {
        if self.transport.message() == Some(Message::Error) {
            return related::check(&memory.connections, self, speaker);
        }
        if self.transport.content == Content::Unknown {
            let tuple = Tuple::of(self.ip.source, self.ip.destination, self.transport);
            let allowed = |side| {
                self.allowed(
                    Standing::of(tuple, side, None),
                    source,
                    destination,
                    &mut memory.account,
                )
            };
            return [Side::Initiator, Side::Responder]
                .into_iter()
                .any(allowed)
                .then_some(())
                .ok_or(Reason::FragmentState);
        }
        let mut standing = self.standing(&mut memory.connections)?;
        memory.account.length = self.ip.packet.len();
        let mut allowed = self.allowed(standing, source, destination, &mut memory.account);
        if !allowed
            && standing.state.is_none()
            && self.transport.protocol == UDP
            && let Some(expected) = memory
                .connections
                .expected(&self.domain.domain, standing.initiator, self.now)
            && self.allowed(expected, source, destination, &mut memory.account)
        {
            (standing, allowed) = (expected, true);
        }
        if !allowed {
            if let Some(state) = standing.state.or(standing.ended) {
                let domain = &self.domain.domain;
                memory.connections.set(domain, standing.initiator, state, self.now);
            }
            return Err(Reason::Policy);
        }
        if let Some(state) = self.stepped(standing) {
            let domain = &self.domain.domain;
            memory.connections.set(domain, standing.initiator, state, self.now);
        }
        self.remember(memory);
        Ok(())
    }

    /// The protocol fields that rules match for a flooded packet, which has no connection.
    pub(crate) fn spoken(&self) -> Spoken {
        let tuple = Tuple::of(self.ip.source, self.ip.destination, self.transport);
        Spoken::by(tuple, false, self.transport)
    }

    /// Records a broadcast or multicast request, so that replies are accepted (B2a).
    pub(crate) fn expect_replies(&self, memory: &mut Memory, frame: &[u8]) {
        let is_request =
            self.transport.protocol == UDP || matches!(self.transport.message(), Some(Message::Request(_)));
        if is_request
            && self.transport.content != Content::Unknown
            && frame.first_chunk().copied().is_some_and(is_group)
        {
            let request = Tuple::of(self.ip.source, self.ip.destination, self.transport).to_anyone();
            memory
                .connections
                .set(&self.domain.domain, request, State::first(self.transport), self.now);
        }
    }

    /// Records the packet in the fragment table if it is a first fragment.
    pub(crate) fn remember(&self, memory: &mut Memory) {
        let (domain, fragments) = (&self.domain.domain, &mut memory.fragments);
        fragments.remember(domain, &self.entrance, self.ip, self.transport, self.now);
    }

    /// Looks up the packet's connection and direction (C1 to C5).
    fn standing(&self, connections: &mut Connections) -> Result<Standing, Reason> {
        let tuple = Tuple::of(self.ip.source, self.ip.destination, self.transport);
        let domain = &self.domain.domain;
        let of = Standing::of;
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
                let standing = connections.standing(domain, tuple, flags, self.now);
                let reset = flags.is_some_and(|flags| flags & RST != 0);
                if standing.state.is_none() && reset {
                    return Err(Reason::Unrelated);
                }
                Ok(standing)
            }
        }
    }

    /// Evaluates the initiator's egress rules and the responder's ingress rules (C6).
    fn allowed(&self, standing: Standing, source: End<'_>, destination: End<'_>, account: &mut Account) -> bool {
        let (initiator, responder) = match standing.side {
            Side::Initiator => (source, destination),
            Side::Responder => (destination, source),
        };
        let request = match standing.state {
            Some(State::Tftp) => standing.initiator.to_tftp(),
            _ => standing.initiator,
        };
        let what = Spoken::by(
            request,
            standing.state.is_some() || standing.side == Side::Responder,
            self.transport,
        );
        let mut says = |direction, ends: (End<'_>, End<'_>)| {
            !ends.0.asked || policy::allows(self.domain, direction, ends, what, &mut account.audits)
        };
        says(Direction::Egress, (initiator, responder)) && says(Direction::Ingress, (responder, initiator))
    }

    /// Whether this is a mid-stream TCP packet from an endpoint that migrated here (C9).
    fn is_resumed(&self) -> bool {
        let Entrance::Port(endpoint) = &self.entrance else {
            return false;
        };
        let moved = self.domain.ports.get(endpoint).is_some_and(|port| port.options.moved);
        moved && self.transport.protocol == TCP && tcp_flags(self.ip) != Some(SYN)
    }

    /// The connection's state after this packet, or `None` if the packet is not tracked.
    fn stepped(&self, standing: Standing) -> Option<State> {
        if matches!(self.transport.message(), Some(Message::Other)) {
            return None;
        }
        Some(match standing.state {
            Some(state) => state.step(standing.side, tcp_flags(self.ip)),
            None if self.is_resumed() => return None,
            None => State::first(self.transport),
        })
    }
}
