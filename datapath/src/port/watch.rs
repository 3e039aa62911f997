//! Detects changes to the interfaces and namespaces that ports are bound to.

use std::collections::BTreeMap;
use std::path::PathBuf;

use overlay::fact::Binding;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};

use super::binding::host_side;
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
    link: Option<Link>,
    path: Option<PathBuf>,
    namespace: Option<Identity>,
    waiting: bool,
}

impl Watched {
    /// Returns whether the interface has changed.
    fn update_link(&mut self, link: Option<&Link>) -> bool {
        let link = link.map(|link| Link {
            // A waiting port may be waiting for exactly this flag.
            operational: self.waiting && link.operational,
            ..without_carrier(link)
        });
        std::mem::replace(&mut self.link, link) != self.link
    }

    fn update_namespace(&mut self) -> bool {
        let namespace = self.path.as_deref().and_then(netns::identity);
        std::mem::replace(&mut self.namespace, namespace) != namespace
    }
}

impl Watch {
    /// Watches a port, with `links` as the baseline.
    pub(crate) fn set(&mut self, owner: Owner<'_>, binding: &Binding, waiting: bool, links: &BTreeMap<u32, Link>) {
        let mut watched = Watched {
            interface: host_side(owner, binding),
            link: None,
            path: match binding {
                Binding::Namespace { path, .. } => Some(path.clone()),
                Binding::Interface { .. } | Binding::Host | Binding::Subport { .. } => None,
            },
            namespace: None,
            waiting,
        };
        watched.update_link(links.values().find(|link| link.name == watched.interface));
        watched.update_namespace();
        self.ports
            .insert((owner.domain.clone(), owner.endpoint.clone()), watched);
    }

    /// Forgets the domain's other ports.
    pub(crate) fn retain(&mut self, wanted: &Forwarding) {
        self.ports
            .retain(|(domain, endpoint), _| *domain != wanted.domain || wanted.ports.contains_key(endpoint));
    }

    /// Whether any port's interface has changed. Also updates the baseline.
    pub(crate) fn differs(&mut self, links: &BTreeMap<u32, Link>) -> bool {
        let by_name = BTreeMap::from_iter(links.values().map(|link| (&link.name, link)));
        let ports = self.ports.values_mut();
        ports.fold(false, |differs, port| {
            differs | port.update_link(by_name.get(&port.interface).copied())
        })
    }

    /// The same for the namespaces. This must be polled, because there is no event for it.
    pub(crate) fn namespace_differs(&mut self) -> bool {
        self.ports
            .values_mut()
            .fold(false, |differs, port| differs | port.update_namespace())
    }

    pub(crate) fn contains(&self, interface: &str) -> bool {
        self.ports.values().any(|port| port.interface == interface)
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
    use membership::id::NodeId;

    use super::*;
    use crate::lower::sim::label;

    #[test]
    fn new_link_is_reported_once() {
        let node = NodeId::of_key(&[1; 32]);
        let owner = Owner {
            node,
            domain: &label("red"),
            endpoint: &label("web"),
        };
        let mut watch = Watch::default();
        watch.set(
            owner,
            &Binding::Interface { name: "tap0".into() },
            true,
            &BTreeMap::new(),
        );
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
        assert!(!watch.others_wait(owner.domain));
    }
}
