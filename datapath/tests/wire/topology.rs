//! The standard topology: two hosts on one link.

use crate::host::Host;
use crate::identity::Identity;
use crate::rig::namespace::Namespace;
use crate::underlay::{A, B, Tunnel, UNDERLAY, configure_underlay, connect_hosts, peer};

/// The workloads: two at host A, one at host B.
pub(crate) const ONE: Identity = Identity::new(1);
pub(crate) const TWO: Identity = Identity::new(2);
pub(crate) const FAR: Identity = Identity::new(9);

/// Hosts A and B, configured as each other's peers.
pub(crate) struct Topology {
    pub(crate) a: Host,
    pub(crate) b: Host,
}

impl Topology {
    pub(crate) fn new(way: Tunnel) -> Self {
        let (a, b) = (Namespace::without_dad("a"), Namespace::without_dad("b"));
        connect_hosts(&a, &b);
        Self::of(way, a, b)
    }

    /// Builds the topology from two namespaces whose underlay interfaces are already connected.
    pub(crate) fn of(way: Tunnel, a: Namespace, b: Namespace) -> Self {
        for (namespace, host) in [(&a, A), (&b, B)] {
            configure_underlay(namespace, host, UNDERLAY);
        }
        for namespace in [&a, &b] {
            namespace.wait_until_up(UNDERLAY);
        }
        let mut wire = Self {
            a: Host::new(a, A, way.geneve),
            b: Host::new(b, B, way.geneve),
        };
        if !way.resolved {
            // BUM frames are replicated only to peers with a resolved next hop.
            wire.a.harmless.push("no_route");
            wire.b.harmless.push("no_route");
        }
        wire.a.peer(B, peer(&wire.a.namespace, way, A, B));
        wire.b.peer(A, peer(&wire.b.namespace, way, B, A));
        wire.a.remote(FAR, B);
        wire.b.remote(ONE, A);
        wire.b.remote(TWO, A);
        wire
    }

    /// Asserts that neither host had an unexpected drop.
    pub(crate) fn assert_no_drops(&self, what: &str) {
        self.a.assert_no_drops(what);
        self.b.assert_no_drops(what);
    }
}
