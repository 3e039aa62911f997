//! Detects changes to the interfaces and namespaces that ports are bound to.

use std::collections::BTreeMap;
use std::path::PathBuf;

use membership::id::NodeId;
use overlay::fact::Binding;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};

use super::setup::without_carrier;
use crate::sys::links::Owner;
use crate::sys::netlink::Link;
use crate::sys::netns::{self, Identity};

/// The last seen interface and namespace of every applied port.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    ports: BTreeMap<(DomainName, EndpointName), Watched>,
}

#[derive(Debug)]
struct Watched {
    /// Name of its interface in the host's namespace.
    interface: String,
    namespace: Option<PathBuf>,
    waiting: bool,
    seen: Snapshot,
}

#[derive(Debug, PartialEq, Eq)]
struct Snapshot {
    link: Option<Link>,
    namespace: Option<Identity>,
}

impl Watched {
    fn snapshot(&self, links: &BTreeMap<u32, Link>) -> Snapshot {
        let link = links.values().find(|link| link.name == self.interface);
        let link = link.map(|link| Link {
            // A waiting port may be waiting for exactly this flag.
            operational: self.waiting && link.operational,
            ..without_carrier(link)
        });
        Snapshot {
            link,
            namespace: self.namespace.as_deref().and_then(netns::identity),
        }
    }
}

impl Watch {
    /// Replaces the watched ports of a domain, with `links` as the baseline.
    pub(crate) fn set(
        &mut self,
        node: NodeId,
        wanted: &Forwarding,
        is_waiting: impl Fn(&EndpointName) -> bool,
        links: &BTreeMap<u32, Link>,
    ) {
        self.ports.retain(|(domain, _), _| *domain != wanted.domain);
        for (endpoint, port) in &wanted.ports {
            let owner = Owner {
                node,
                domain: &wanted.domain,
                endpoint,
            };
            let (interface, namespace) = match &port.binding {
                Binding::Interface { name } => (name.clone(), None),
                Binding::Namespace { path, .. } => (owner.interface(), Some(path.clone())),
                Binding::Host => (owner.interface(), None),
            };
            let seen = Snapshot {
                link: None,
                namespace: None,
            };
            let mut watched = Watched {
                interface,
                namespace,
                waiting: is_waiting(endpoint),
                seen,
            };
            watched.seen = watched.snapshot(links);
            self.ports.insert((wanted.domain.clone(), endpoint.clone()), watched);
        }
    }

    /// Whether any port's interface or namespace has changed. Also updates the baseline.
    pub(crate) fn differs(&mut self, links: &BTreeMap<u32, Link>) -> bool {
        let mut differs = false;
        for watched in self.ports.values_mut() {
            let seen = watched.snapshot(links);
            if seen != watched.seen {
                watched.seen = seen;
                differs = true;
            }
        }
        differs
    }

    /// Tests whether a port was ready on the same interface before, and that interface is still operational.
    pub(crate) fn settled(
        &self,
        domain: &DomainName,
        links: &BTreeMap<u32, Link>,
    ) -> impl Fn(&EndpointName, u32) -> bool {
        move |endpoint, ifindex| {
            let ready = self
                .ports
                .get(&(domain.clone(), endpoint.clone()))
                .filter(|it| !it.waiting);
            ready
                .and_then(|it| it.seen.link.as_ref())
                .is_some_and(|it| it.ifindex == ifindex)
                && links.get(&ifindex).is_some_and(|it| it.operational)
        }
    }

    /// Whether any port's namespace has changed. This must be polled, because there is no event for it.
    pub(crate) fn namespace_differs(&self) -> bool {
        self.ports
            .values()
            .any(|w| w.namespace.as_deref().and_then(netns::identity) != w.seen.namespace)
    }

    /// Whether any port is bound to a namespace, and so needs polling.
    pub(crate) fn has_namespaces(&self) -> bool {
        self.ports.values().any(|watched| watched.namespace.is_some())
    }

    /// Whether a port of another domain waits for its interface.
    pub(crate) fn others_wait(&self, domain: &DomainName) -> bool {
        self.ports
            .iter()
            .any(|((other, _), watched)| other != domain && watched.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lower::sim::forwarding;

    #[test]
    fn new_link_is_reported_once() {
        let node = NodeId::of_key(&[1; 32]);
        let mut wanted = forwarding("red");
        for port in wanted.ports.values_mut() {
            port.binding = Binding::Interface { name: "tap0".into() };
        }
        let mut watch = Watch::default();
        watch.set(node, &wanted, |_| true, &BTreeMap::new());
        let tap = Link {
            ifindex: 3,
            name: "tap0".into(),
            ..Link::default()
        };
        let links = [(3, tap)].into();
        assert!(!watch.differs(&BTreeMap::new()));
        assert!(watch.differs(&links));
        assert!(!watch.differs(&links));
        assert!(watch.others_wait(&"blue".parse().expect("a label")));
        assert!(!watch.others_wait(&wanted.domain));
    }
}
