//! Returns detached interfaces to the host.
//!
//! A former port keeps its stubs, which drop everything, so that its guest cannot reach the host. They are removed once the
//! interface is configured for another use.

use tracing::info;

use super::datapath::Datapath;
use crate::error::Error;
use crate::port::binding::is_link_local;
use crate::sys::links::is_ours;

impl Datapath {
    pub(super) async fn return_former_ports(&mut self) -> Result<(), Error> {
        let installed = &self.state.installed.tables().ports;
        let former = Vec::from_iter(self.links.values().filter(|link| {
            !installed.contains_key(&link.ifindex)
                && !is_ours(link)
                && self.stubs.has_port(link.ifindex)
                && !self.ports.watch.contains(&link.name)
        }));
        // During an upgrade, the installed ports are incomplete.
        if former.is_empty() || self.upgrade.is_pending() {
            return Ok(());
        }
        let addresses = self.netlink.addresses().await?;
        for link in former {
            let has_address = addresses
                .iter()
                .any(|address| address.ifindex == link.ifindex && !is_link_local(address.ip));
            if has_address || link.master.is_some() || !link.no_arp {
                self.netlink.enable_host_stack(link).await?;
                self.stubs.detach_port(link)?;
                info!(
                    interface = link.name,
                    "the detached interface has another use: returned it to the host"
                );
            }
        }
        Ok(())
    }
}
