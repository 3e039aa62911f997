//! Named counters of refusals, drops and other notable events, shared by all tasks of a peer.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $variant:ident => $name:literal,)*) => {
        /// A counted event. The names are stable, because they are shown to users and exported.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Counter { $($(#[$doc])* $variant,)* }

        impl Counter {
            /// All counters, in discriminant order.
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The stable name.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

counters! {
    /// Mesh connections without a client certificate.
    RefusedNoCertificate => "refused_no_certificate",
    /// Certificates that are malformed, outside their validity period, or not signed by a root of this cluster.
    RefusedCertificate => "refused_certificate",
    /// Certificates from a trusted root whose node ID does not match their key, or that name another cluster.
    RefusedIdentity => "refused_identity",
    /// Dials answered by a different node than expected.
    RefusedWrongPeer => "refused_wrong_peer",
    /// Connections from nodes that were removed from the cluster.
    RefusedRemoved => "refused_removed",
    /// Connections that a peer closed because this node was removed from the cluster.
    RefusedAsRemoved => "refused_as_removed",
    /// Connections with this node's own identity, which means that its key was copied.
    RefusedOwnIdentity => "refused_own_identity",
    /// Connections with an unsupported application protocol.
    RefusedProtocol => "refused_protocol",
    /// Connections with no common wire version.
    RefusedWireVersion => "refused_wire_version",
    /// Connections whose handshake or first frame timed out.
    RefusedTimeout => "refused_timeout",
    /// Connections refused by a limit on concurrent handshakes, joins or connections.
    RefusedBusy => "refused_busy",
    /// Join requests with an unknown, used or expired token, or without proof of key possession.
    RefusedJoin => "refused_join",
    /// Connections on which the peer refused this node's certificate.
    RefusedByPeer => "refused_by_peer",
    /// Connections established.
    LinksUp => "links_up",
    /// Connections lost or closed.
    LinksDown => "links_down",
    /// Duplicate connections to a peer that were closed.
    LinksDuplicate => "links_duplicate",
    /// Failed connection attempts.
    DialsFailed => "dials_failed",
    /// Frames not sent because a peer's queue was full.
    FramesDropped => "frames_dropped",
    /// Connections closed because a peer broke the protocol or was too slow.
    LinksBroken => "links_broken",
    /// Queued gossip messages displaced by newer ones.
    GossipDropped => "gossip_dropped",
    /// Gossip messages above a peer's rate limit.
    GossipFlood => "gossip_flood",
    /// Invalid gossip messages.
    GossipInvalid => "gossip_invalid",
    /// Gossip messages from non-members or muted peers.
    GossipRefused => "gossip_refused",
    /// Gossip entries dropped because they describe a non-member or contradict the node's own heartbeats.
    GossipEntriesDropped => "gossip_unbelieved",
    /// Restarts of the gossip task.
    GossipRestarts => "gossip_restarts",
    /// Incoming RPCs that were answered.
    CallsAnswered => "calls_answered",
    /// Incoming RPCs that were refused or timed out.
    CallsFailed => "calls_failed",
    /// Timer ticks of this node that ran late.
    TicksLate => "ticks_late",
}

/// The values of all counters.
#[derive(Debug)]
pub(crate) struct Counters(Vec<AtomicU64>);

impl Default for Counters {
    fn default() -> Self {
        Self(Counter::ALL.iter().map(|_| AtomicU64::new(0)).collect())
    }
}

impl Counters {
    pub(crate) fn add(&self, counter: Counter) {
        self.add_many(counter, 1);
    }

    pub(crate) fn add_many(&self, counter: Counter, n: u64) {
        if let Some(cell) = self.0.get(counter as usize) {
            cell.fetch_add(n, Ordering::Relaxed);
        }
    }

    pub(crate) fn value(&self, counter: Counter) -> u64 {
        self.0
            .get(counter as usize)
            .map_or(0, |cell| cell.load(Ordering::Relaxed))
    }

    /// The name and value of every counter.
    pub(crate) fn all(&self) -> Vec<(&'static str, u64)> {
        Counter::ALL
            .iter()
            .map(|counter| (counter.name(), self.value(*counter)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn counters_have_distinct_cells_and_names() {
        let counters = Counters::default();
        for counter in Counter::ALL {
            counters.add(*counter);
        }
        assert!(counters.all().iter().all(|(_, n)| *n == 1));
        let names: BTreeSet<_> = counters.all().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names.len(), Counter::ALL.len());
    }
}
