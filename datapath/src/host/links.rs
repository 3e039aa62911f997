//! Keeps the copy of the host's interfaces up to date, by asking the kernel only about those that have changed.

use overlay::fact::HOST_INTERFACE;

use super::datapath::Datapath;
use crate::error::Error;
use crate::sys::events::LINKS;
use crate::sys::links::is_ours;
use crate::sys::netlink::{Kind, Link};

/// For more interfaces than this, a dump is cheaper than single queries.
const QUERIES_MAX: usize = 64;

impl Datapath {
    /// Reads the interfaces for which notifications have arrived. Cancel-safe.
    pub(super) async fn refresh_links(&mut self) -> Result<(), Error> {
        let is_stale = std::mem::replace(&mut self.refresh.links_are_stale, true);
        match self.refresh.events.take_links() {
            Some(changed) if !is_stale && changed.len() <= QUERIES_MAX => {
                for ifindex in changed {
                    let link = self.netlink.link(ifindex).await?;
                    let known = self.links.remove(&ifindex);
                    if link.as_ref().or(known.as_ref()).is_some_and(|link| !self.is_port(link)) {
                        self.refresh.pending |= LINKS;
                    }
                    self.refresh.host_port_changed |= link.as_ref().is_some_and(|link| link.name == HOST_INTERFACE);
                    if link.is_none() {
                        self.stubs.forget_port(ifindex);
                    }
                    self.links.extend(link.map(|link| (ifindex, link)));
                    self.announce_again(Some(ifindex));
                }
            }
            _ => {
                self.links = self.netlink.links().await?;
                self.refresh.pending |= LINKS;
            }
        }
        self.refresh.links_are_stale = false;
        Ok(())
    }

    /// Reads one interface and its peer on this host, whose notifications may still be on their way.
    pub(super) async fn refresh_link(&mut self, name: &str) -> Result<(), Error> {
        let link = self.netlink.link_named(name).await?;
        self.links.retain(|_, known| known.name != name);
        let peer = match &link {
            Some(Link {
                kind: Kind::Veth,
                peer: (Some(peer), None),
                ..
            }) => self.netlink.link(*peer).await?,
            _ => None,
        };
        self.links
            .extend(link.into_iter().chain(peer).map(|link| (link.ifindex, link)));
        Ok(())
    }

    fn is_port(&self, link: &Link) -> bool {
        self.state.installed.tables().ports.contains_key(&link.ifindex) || link.kind == Kind::Veth && is_ours(link)
    }
}
