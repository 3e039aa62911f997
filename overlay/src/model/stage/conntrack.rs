//! The conntrack table and its state machine.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::parse::transport::{ACK, FIN, ICMP, ICMPV6, RST, SYN, TCP, Transport, Tuple, UDP};
use crate::types::name::DomainName;

/// The end of a connection that sent a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Initiator,
    Responder,
}

/// A connection's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Opening,
    Opened,
    Established,
    /// This side sent the first FIN.
    Closing(Side),
    Closed,
    /// One end sent a RST, which the other may have ignored.
    Reset,
    OneWay,
    TwoWay,
    Echo,
    /// A TFTP transfer.
    Tftp,
}

/// The event that a packet's TCP flags represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TcpEvent {
    Reset,
    Finish,
    Synchronize,
    Acknowledge,
    /// The packet has no TCP flags: another protocol, or a later fragment.
    Nothing,
}

impl State {
    /// The initial state of a new connection.
    pub(crate) fn first(transport: Transport) -> Self {
        match transport.protocol {
            TCP => Self::Opening,
            ICMP | ICMPV6 => Self::Echo,
            _ => Self::OneWay,
        }
    }

    /// The next state after a packet from `side`.
    pub(crate) fn step(self, side: Side, flags: Option<u8>) -> Self {
        use Side::{Initiator, Responder};
        use TcpEvent::{Acknowledge, Finish, Nothing, Reset, Synchronize};

        let step = match flags {
            Some(flags) if flags & RST != 0 => Reset,
            Some(flags) if flags & FIN != 0 => Finish,
            Some(flags) if flags & SYN != 0 => Synchronize,
            Some(_) => Acknowledge,
            None => Nothing,
        };
        match (self, side, step) {
            (Self::OneWay, Responder, _) => Self::TwoWay,
            (Self::OneWay | Self::TwoWay | Self::Echo | Self::Tftp, ..) => self,
            (Self::Established | Self::Closing(_) | Self::Reset, _, Reset) => Self::Reset,
            (_, _, Reset) => Self::Closed,
            (Self::Reset, _, Acknowledge) => Self::Established,
            (Self::Opening, Responder, Finish) => Self::Closing(Responder),
            (Self::Opening, Responder, Synchronize) => Self::Opened,
            (Self::Opening, Responder, Acknowledge) | (Self::Opened, Initiator, Acknowledge) => Self::Established,
            (Self::Opened | Self::Established | Self::Reset, side, Finish) => Self::Closing(side),
            (Self::Closing(first), side, Finish) if first != side => Self::Closed,
            _ => self,
        }
    }

    /// The idle timeout in this state.
    fn timeout(self) -> Duration {
        Duration::from_secs(match self {
            Self::Opening | Self::Opened | Self::Echo => 60,
            Self::Established | Self::Reset => 7440,
            Self::Closing(_) => 240,
            Self::Closed => 10,
            Self::OneWay | Self::Tftp => 120,
            Self::TwoWay => 300,
        })
    }

    /// Whether the packet is a SYN that replaces a connection in this state (C4).
    fn is_reopened_by(self, side: Side, flags: Option<u8>) -> bool {
        let begins = flags.is_some_and(|flags| flags & (SYN | ACK) == SYN);
        match (self, side) {
            (Self::Closed | Self::Reset, _) | (Self::Closing(_), Side::Initiator) => begins,
            _ => false,
        }
    }
}

/// A host's connections, by domain and the initiator's tuple.
#[derive(Debug, Clone, Default)]
pub(crate) struct Connections(BTreeMap<(DomainName, Tuple), Connection>);

#[derive(Debug, Clone, Copy)]
struct Connection {
    state: State,
    seen: Duration,
}

/// The result of a conntrack lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lookup {
    /// The tuple in the initiator's direction.
    pub(crate) initiator: Tuple,
    /// The side that sent the packet.
    pub(crate) side: Side,
    /// The live connection's state; `None` if the packet opens a new one.
    pub(crate) state: Option<State>,
    /// The state of the connection that the packet replaces if policy allows it.
    pub(crate) replaced: Option<State>,
}

impl Connections {
    /// The state of a live connection with this initiator's tuple.
    pub(crate) fn live(&self, domain: &DomainName, initiator: Tuple, now: Duration) -> Option<State> {
        let connection = self.0.get(&(domain.clone(), initiator))?;
        let age = now.saturating_sub(connection.seen);
        (age < connection.state.timeout()).then_some(connection.state)
    }

    /// Looks up a tuple in both directions (C3), and handles a SYN that reuses it (C4).
    pub(crate) fn lookup(&mut self, domain: &DomainName, tuple: Tuple, flags: Option<u8>, now: Duration) -> Lookup {
        let either = [(tuple, Side::Initiator), (tuple.reversed(), Side::Responder)];
        let live = either
            .into_iter()
            .find_map(|(tuple, side)| Some((tuple, side, self.live(domain, tuple, now)?)));
        match live {
            Some((initiator, side, state)) if !state.is_reopened_by(side, flags) => {
                Lookup::of(initiator, side, Some(state))
            }
            Some((initiator, Side::Initiator, state)) => Lookup {
                replaced: Some(state),
                ..Lookup::of(initiator, Side::Initiator, None)
            },
            Some((initiator, Side::Responder, _)) => {
                self.remove(domain, initiator);
                Lookup::of(tuple, Side::Initiator, None)
            }
            None => Lookup::of(tuple, Side::Initiator, None),
        }
    }

    /// Matches a packet without a connection to the broadcast, multicast or TFTP request that it answers (C10).
    pub(crate) fn expected(&self, domain: &DomainName, tuple: Tuple, now: Duration) -> Option<Lookup> {
        let initiator = tuple.reversed();
        let is_live = |request| self.live(domain, request, now).is_some();
        let state = match is_live(initiator.with_any_destination()) {
            true => None,
            false if tuple.protocol == UDP && is_live(initiator.to_tftp()) => Some(State::Tftp),
            false => return None,
        };
        Some(Lookup::of(initiator, Side::Responder, state))
    }

    pub(crate) fn set(&mut self, domain: &DomainName, initiator: Tuple, state: State, now: Duration) {
        self.0
            .insert((domain.clone(), initiator), Connection { state, seen: now });
    }

    fn remove(&mut self, domain: &DomainName, initiator: Tuple) {
        self.0.remove(&(domain.clone(), initiator));
    }

    /// Keeps only the connections of domains for which `is_here` is true.
    pub(crate) fn retain(&mut self, is_here: impl Fn(&DomainName) -> bool) {
        self.0.retain(|(domain, _), _| is_here(domain));
    }
}

impl Lookup {
    /// A lookup result that replaces no connection.
    pub(crate) fn of(initiator: Tuple, side: Side, state: Option<State>) -> Self {
        Self {
            initiator,
            side,
            state,
            replaced: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Side::{Initiator, Responder};
    use super::State::{Closed, Closing, Echo, Established, OneWay, Opened, Opening, TwoWay};
    use super::*;

    #[test]
    fn all_state_transitions_match_the_specification() {
        let (reset, finish, both, back, data) = (RST, FIN | ACK, SYN | ACK, SYN, ACK);
        let table = [
            (
                Opening,
                [Opening, Opening, Opening, Opening],
                [Closing(Responder), Opened, Opened, Established],
            ),
            (
                Opened,
                [Closing(Initiator), Opened, Opened, Established],
                [Closing(Responder), Opened, Opened, Opened],
            ),
            (
                Established,
                [Closing(Initiator), Established, Established, Established],
                [Closing(Responder), Established, Established, Established],
            ),
            (
                Closing(Initiator),
                [Closing(Initiator); 4],
                [Closed, Closing(Initiator), Closing(Initiator), Closing(Initiator)],
            ),
            (
                Closing(Responder),
                [Closed, Closing(Responder), Closing(Responder), Closing(Responder)],
                [Closing(Responder); 4],
            ),
            (Closed, [Closed; 4], [Closed; 4]),
            (
                State::Reset,
                [Closing(Initiator), State::Reset, State::Reset, Established],
                [Closing(Responder), State::Reset, State::Reset, Established],
            ),
        ];
        for (state, initiator, responder) in table {
            for (side, expected) in [(Initiator, initiator), (Responder, responder)] {
                for (flags, expected) in [finish, both, back, data].into_iter().zip(expected) {
                    assert_eq!(
                        state.step(side, Some(flags)),
                        expected,
                        "{state:?} {side:?} {flags:02x}"
                    );
                }
                for flags in [reset, reset | ACK] {
                    let expected = if matches!(state, Opening | Opened | Closed) {
                        Closed
                    } else {
                        State::Reset
                    };
                    assert_eq!(
                        state.step(side, Some(flags)),
                        expected,
                        "{state:?} {side:?} {flags:02x}"
                    );
                }
            }
        }
        for (state, back) in [(OneWay, TwoWay), (TwoWay, TwoWay), (Echo, Echo)] {
            assert_eq!(
                (state.step(Initiator, None), state.step(Responder, None)),
                (state, back)
            );
        }
    }
}
