//! Tracks whether the namespace that an endpoint was attached to still exists.

use std::io::ErrorKind;
use std::path::Path;

use overlay::name::{DomainName, EndpointName};

use super::datapath::Datapath;
use crate::sys::links::Owner;
use crate::sys::netns::Namespace;

impl Datapath {
    /// Records the process behind a path such as `/proc/PID/ns/net`. Such a path is attached only after this call, and
    /// only while it refers to the same process.
    pub fn expect_namespace(&mut self, domain: &DomainName, endpoint: &EndpointName, path: &Path) {
        let veth = self.veth_name(domain, endpoint);
        self.ports.processes.remember(&veth, path);
    }

    /// Whether the endpoint's namespace was destroyed. Its veth must be gone too, because a path that cannot be opened
    /// is no proof.
    #[must_use]
    pub fn namespace_has_ended(&self, domain: &DomainName, endpoint: &EndpointName, path: &Path) -> bool {
        let veth = self.veth_name(domain, endpoint);
        let is_gone = |error: std::io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Other);
        nix::net::if_::if_nametoindex(veth.as_str()) == Err(nix::errno::Errno::ENODEV)
            && (self.ports.processes.is_foreign(&veth, path) || Namespace::open(path).is_err_and(is_gone))
    }

    fn veth_name(&self, domain: &DomainName, endpoint: &EndpointName) -> String {
        Owner {
            node: self.node,
            domain,
            endpoint,
        }
        .interface()
    }
}
