//! Keeps the copy of the host's interfaces up to date, by asking the kernel only about those that have changed.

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
                    if link.is_none() {
                        self.stubs.forget_port(ifindex);
                    }
                    self.links.extend(link.map(|link| (ifindex, link)));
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

    /// Reads one interface, whose notification may still be on its way.
    pub(super) async fn refresh_link(&mut self, name: &str) -> Result<(), Error> {
        let link = self.netlink.link_named(name).await?;
        self.links.retain(|_, known| known.name != name);
        self.links.extend(link.map(|link| (link.ifindex, link)));
        Ok(())
    }

    fn is_port(&self, link: &Link) -> bool {
        self.state.installed.tables().ports.contains_key(&link.ifindex) || link.kind == Kind::Veth && is_ours(link)
    }
}
