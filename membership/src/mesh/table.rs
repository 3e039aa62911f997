//! The connection table, with one connection per peer. If both sides dial at once, each independently keeps the
//! connection dialled by the lower ID. Of two dialled by the same side the newer wins, because the older belongs to a
//! process that has exited.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::Connection;
use tokio_util::sync::CancellationToken;

use super::queue::{Bounds, Queue};
use crate::id::NodeId;

/// Limits of a peer's send queue for records. Repair delivers any that are dropped.
const RECORD_QUEUE_BOUNDS: Bounds = Bounds {
    items: 16_384,
    bytes: 4 * 1024 * 1024,
};
/// Limits of a peer's send queue for gossip. It is short, because old messages are worthless.
const GOSSIP_QUEUE_BOUNDS: Bounds = Bounds {
    items: 8,
    bytes: 4 * 65_536,
};

/// Which side dialled a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialled {
    /// This node.
    Outbound,
    /// The peer.
    Inbound,
    /// The peer, which no longer has the registered connection.
    InboundAfterLoss,
}

/// A connection's send queues.
#[derive(Debug, Clone)]
pub(crate) struct Queues {
    pub(crate) records: Arc<Queue<Bytes>>,
    pub(crate) gossip: Arc<Queue<Bytes>>,
}

impl Queues {
    fn new() -> Self {
        Self {
            records: Arc::new(Queue::new(RECORD_QUEUE_BOUNDS)),
            gossip: Arc::new(Queue::new(GOSSIP_QUEUE_BOUNDS)),
        }
    }
}

/// A connection's entry in the table.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionEntry {
    /// Distinguishes this connection from earlier and later ones to the same peer.
    pub(crate) serial: u64,
    pub(crate) queues: Queues,
    /// Cancelled when another connection replaces this one.
    pub(crate) replaced: CancellationToken,
    pub(crate) connection: Connection,
    /// The negotiated wire version.
    wire: u16,
    /// The peer's process. Releases up to 0.3 name none.
    instance: Option<u64>,
    by_lower: bool,
}

/// The connections of one node.
#[derive(Debug)]
pub(crate) struct Table {
    own: NodeId,
    entries: BTreeMap<NodeId, ConnectionEntry>,
    serial: u64,
}

impl Table {
    pub(crate) fn new(own: NodeId) -> Self {
        Self {
            own,
            entries: BTreeMap::new(),
            serial: 0,
        }
    }

    /// Registers a connection, replacing any existing one. Returns `None` if the existing one is preferred.
    pub(crate) fn insert(
        &mut self,
        peer: NodeId,
        dialled: Dialled,
        connection: Connection,
        wire: u16,
        instance: Option<u64>,
    ) -> Option<ConnectionEntry> {
        let by_lower = by_lower(self.own, peer, dialled);
        let existing_by_lower = self.entries.get(&peer).map(|entry| entry.by_lower);
        if dialled != Dialled::InboundAfterLoss && !replaces(existing_by_lower, by_lower) {
            return None;
        }
        self.serial += 1;
        let replaced = CancellationToken::new();
        let entry = ConnectionEntry {
            serial: self.serial,
            queues: Queues::new(),
            replaced,
            wire,
            instance,
            by_lower,
            connection,
        };
        if let Some(before) = self.entries.insert(peer, entry.clone()) {
            before.replaced.cancel();
        }
        Some(entry)
    }

    /// Removes a connection that ended. Returns false if it had already been replaced.
    pub(crate) fn remove(&mut self, peer: NodeId, serial: u64) -> bool {
        let own = self.entries.get(&peer).is_some_and(|entry| entry.serial == serial);
        if own {
            self.entries.remove(&peer);
        }
        own
    }

    pub(crate) fn entry(&self, peer: NodeId) -> Option<ConnectionEntry> {
        self.entries.get(&peer).cloned()
    }

    /// The connection to a peer.
    pub(crate) fn connection(&self, peer: NodeId) -> Option<Connection> {
        self.entries.get(&peer).map(|entry| entry.connection.clone())
    }

    /// The connection to a peer and its process, if that is not `instance`.
    pub(crate) fn other_instance(&self, peer: NodeId, instance: Option<u64>) -> Option<(Connection, Option<u64>)> {
        let entry = self.entries.get(&peer).filter(|entry| entry.instance != instance)?;
        Some((entry.connection.clone(), entry.instance))
    }

    /// The datagrams that the connection to a peer has received.
    pub(crate) fn received(&self, peer: NodeId) -> u64 {
        self.entries
            .get(&peer)
            .map_or(0, |entry| entry.connection.stats().udp_rx.datagrams)
    }

    /// All connections.
    pub(crate) fn connections(&self) -> Vec<(NodeId, Connection)> {
        let entries = self.entries.iter();
        entries.map(|(peer, entry)| (*peer, entry.connection.clone())).collect()
    }

    /// The connections whose wire version is below `wire`.
    pub(crate) fn below_version(&self, wire: u16) -> Vec<Connection> {
        let older = self.entries.values().filter(|entry| entry.wire < wire);
        older.map(|entry| entry.connection.clone()).collect()
    }

    /// The send queues of a connected peer.
    pub(crate) fn queues(&self, peer: NodeId) -> Option<&Queues> {
        self.entries.get(&peer).map(|entry| &entry.queues)
    }

    /// The connected peers, with their smoothed round-trip times.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, Duration> {
        self.entries
            .iter()
            .map(|(id, entry)| (*id, entry.connection.rtt()))
            .collect()
    }
}

fn by_lower(own: NodeId, peer: NodeId, dialled: Dialled) -> bool {
    match dialled {
        Dialled::Outbound => own < peer,
        Dialled::Inbound | Dialled::InboundAfterLoss => peer < own,
    }
}

/// Whether a new connection wins against the existing one, if any.
fn replaces(existing_by_lower: Option<bool>, by_lower: bool) -> bool {
    match existing_by_lower {
        None => true,
        Some(existing) => by_lower || !existing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both ends see both connections, in any order, and must keep the same one.
    #[test]
    fn simultaneous_dials_keep_connection_from_lower_id() {
        let (low, high): (NodeId, NodeId) = ("aaaaaaaaaaaa".parse().unwrap(), "bbbbbbbbbbbb".parse().unwrap());
        let low_dialled = [
            by_lower(low, high, Dialled::Outbound),
            by_lower(high, low, Dialled::Inbound),
        ];
        let high_dialled = [
            by_lower(low, high, Dialled::Inbound),
            by_lower(high, low, Dialled::Outbound),
        ];
        assert_eq!((low_dialled, high_dialled), ([true, true], [false, false]));
        for end in 0..2 {
            assert!(
                replaces(Some(high_dialled[end]), low_dialled[end]),
                "the lower ID's connection replaces the other"
            );
            assert!(
                !replaces(Some(low_dialled[end]), high_dialled[end]),
                "the higher ID's connection is refused"
            );
        }
    }

    #[test]
    fn newer_connection_from_same_side_replaces_older() {
        assert!(replaces(None, false) && replaces(None, true));
        assert!(replaces(Some(false), false) && replaces(Some(true), true));
    }
}
