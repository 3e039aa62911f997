//! Handles kernel events and periodic checks between domain changes.

use std::collections::BTreeMap;
use std::time::Duration;

use datapath_common::{KERNEL_DEVICE_BLOCKED, Peer};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::warn;

use super::datapath::Datapath;
use super::drift::DriftCheck;
use crate::bpf::attach::Hook;
use crate::error::Error;
use crate::monitor::poll::HostState;
use crate::port;
use crate::sys::events::{ALL, ANY_LINK, Events, FIREWALL, LINKS, NEIGHBOURS, REMOVAL, ROUTES};
use crate::sys::netlink::Netlink;
use crate::table::registry::{Entry, Operation};
use crate::table::tables::ip;
use crate::underlay::device::DeviceSetup;
use crate::underlay::interfaces;
use crate::underlay::nexthop::{self, Ends};

/// Minimum time between two rounds of handling kernel events, which often come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Interval of the periodic check. It polls port namespaces and attached stubs, which have no change events, and runs a
/// slice of conntrack GC.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A flag in `Refresh::pending`, next to the event flags: the periodic check is due.
const POLL_DUE: u8 = 16;
/// A flag without work of its own, which only ends [`Datapath::wakeup`].
const WAKE: u8 = 32;
/// Number of periodic checks between two lookups of all routes. No event reports an ICMP redirect.
const REROUTE_TICKS: u32 = 10;
/// With more tunnels, they are looked up only with the drift check, once a minute.
const FEW_TUNNELS: usize = 300;

/// Kernel events and timers that wait to be handled.
#[derive(Debug)]
pub(crate) struct Refresh {
    pub(super) events: Events,
    /// The notifications do not tell all that has happened to the interfaces.
    pub(super) links_are_stale: bool,
    /// The host port may have been set down, which removes its IPv4 routes without a notification.
    pub(super) host_port_changed: bool,
    next_poll: Instant,
    /// Unhandled events; kept when `changed` is cancelled.
    pub(super) pending: u8,
    /// The earliest time to handle them, which coalesces bursts.
    debounce_until: Instant,
    pub(crate) verify: DriftCheck,
    /// All domains must be applied again.
    pub(crate) changed: bool,
}

impl Refresh {
    pub(crate) fn subscribe() -> Result<Self, Error> {
        Ok(Self {
            events: Events::subscribe()?,
            links_are_stale: false,
            host_port_changed: false,
            next_poll: Instant::now(),
            pending: 0,
            debounce_until: Instant::now(),
            verify: DriftCheck::default(),
            changed: false,
        })
    }
}

impl Datapath {
    /// Resolves when a port's interface or namespace appears, disappears or changes, or when [`Datapath::underlay_mtu`]
    /// changes. The caller must then `apply` all domains.
    ///
    /// While pending, it tracks routes, next hops and underlay interfaces and runs conntrack GC, so some task should
    /// always await it. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            self.events_pending().await;
            if self.handle_events().await {
                return;
            }
        }
    }

    /// Resolves when [`Self::handle_events`] has work to do. Cancel-safe: pending events and timers survive
    /// cancellation.
    pub async fn events_pending(&mut self) {
        self.wakeup().await;
    }

    /// Like [`Self::events_pending`], but others can use the datapath meanwhile.
    pub fn wakeup(&self) -> impl Future<Output = ()> + use<> {
        let Refresh {
            changed,
            pending,
            next_poll,
            debounce_until,
            ..
        } = self.refresh;
        let event = self.refresh.events.wait();
        async move {
            if changed {
                return;
            }
            if pending == 0 {
                let _poll_due = timeout_at(next_poll, event).await;
            }
            sleep_until(debounce_until).await;
        }
    }

    /// Ends a running [`Self::wakeup`] if an update has left work for it.
    pub(super) fn wake_if_needed(&self) {
        if self.refresh.changed || self.refresh.pending != 0 || self.shadows.has_changes() {
            self.refresh.events.raise(WAKE);
        }
    }

    /// Handles the pending events, and returns whether the caller must `apply` all domains (see [`Datapath::changed`]).
    /// Cancelling it restarts the work from the beginning, so a busy caller should let it finish.
    pub async fn handle_events(&mut self) -> bool {
        self.refresh.pending |= self.refresh.events.take();
        if self.refresh.next_poll <= Instant::now() {
            self.refresh.next_poll = membership::timer::deadline(POLL_INTERVAL);
            self.refresh.pending |= POLL_DUE;
            self.refresh.changed |= self.ports.watch.namespace_differs();
        }
        if self.refresh.pending != 0 {
            let rest = match self.sync_with_kernel().await {
                Ok(()) => {
                    self.refresh.pending = 0;
                    DEBOUNCE
                }
                Err(error) => {
                    let error = error.with_causes();
                    warn!(error, "cannot follow the kernel's interfaces and routes: trying again");
                    POLL_INTERVAL
                }
            };
            self.refresh.debounce_until = Instant::now() + rest;
            self.publish_status();
        }
        if self.refresh.changed {
            self.ports.outdated = self.ports.cached.keys().cloned().collect();
        }
        std::mem::take(&mut self.refresh.changed)
    }

    /// Attaches to every underlay interface, and detaches from former ones.
    pub(crate) async fn attach_underlay(&mut self, peers: &BTreeMap<u32, Peer>) -> Result<(), Error> {
        let addresses = self.netlink.addresses().await?;
        self.underlay.uplinks.retain(|number, _| peers.contains_key(number));
        self.underlay.interfaces =
            interfaces::interfaces(&self.local, &self.links, &addresses, peers, &self.underlay.uplinks);
        let (local, links) = (&self.local, &self.links);
        let carried = self
            .netlink
            .underlay_mtu(local, links, &addresses, &self.underlay.uplinks)
            .await?;
        self.refresh.changed |= carried != self.underlay.mtu;
        self.underlay.mtu = carried;
        if self.upgrade.is_pending() {
            // Keep the interfaces of tunnels that only the other build knows about.
            let attached = self.stubs.underlay()?.into_iter();
            self.underlay
                .interfaces
                .extend(attached.filter(|ifindex| self.links.contains_key(ifindex)));
        }
        for link in self
            .underlay
            .interfaces
            .iter()
            .filter_map(|ifindex| self.links.get(ifindex))
        {
            self.stubs.attach(link, Hook::FromUnderlay)?;
        }
        self.stubs
            .remove_stale(&self.links, Hook::FromUnderlay, &self.underlay.interfaces)
    }

    /// Updates underlay interfaces, routes and next hops for the pending events. The domains' tables are not changed.
    pub(crate) async fn sync_with_kernel(&mut self) -> Result<(), Error> {
        self.reconnect()?;
        self.recover()?;
        self.refresh_links().await?;
        let mut happened = self.refresh.pending;
        if happened & (LINKS | ANY_LINK) != 0 {
            self.refresh.changed |= self.ports.watch.differs(&self.links);
        }
        if happened & LINKS != 0 {
            self.sync_host_addresses(true).await?;
            self.device_setup().reconcile(false).await?;
        }
        if happened & (LINKS | ANY_LINK) != 0
            && let Err(error) = self.sync_vlans().await
        {
            warn!(error = error.with_causes(), "cannot set up the VLANs");
        }
        if happened & POLL_DUE != 0 {
            self.vlans.announcer.repeat(self.state.installed.tables(), &self.links);
            self.poll().await;
            self.set_flag(
                KERNEL_DEVICE_BLOCKED,
                !self.monitors.self_tests.status().problems.is_empty(),
            )?;
            self.steps.collect(&self.state, self.reservations.local_ids())?;
            self.remove_abandoned()?;
            if self.refresh.verify.ticks.is_multiple_of(REROUTE_TICKS) {
                // Legacy iptables has no notifications.
                happened |= FIREWALL;
                if self.refresh.verify.ticks == 0 || self.state.installed.tables().peers.len() <= FEW_TUNNELS {
                    happened |= ROUTES;
                }
            }
        }
        if let Err(error) = self.restore_host_settings(happened).await {
            warn!(error = error.with_causes(), "cannot restore routes or firewall rules");
        }
        if happened & (LINKS | ROUTES | NEIGHBOURS) != 0 || self.shadows.is_waiting() {
            self.sync_shadows().await?;
        }
        if happened & (LINKS | ROUTES | NEIGHBOURS) == 0 {
            return Ok(());
        }
        let installed = self.state.installed.tables().peers.clone();
        let peers = if happened & (LINKS | ROUTES) != 0 {
            let tunnels = installed.iter().map(|(n, peer)| (*n, self.ends(peer))).collect();
            let (peers, uplinks) = nexthop::route_peers(&self.netlink, &self.links, &tunnels).await?;
            self.underlay.uplinks = uplinks;
            self.attach_underlay(&peers).await?;
            if !self.upgrade.is_pending() {
                nexthop::release_neighbours(&self.netlink, &peers).await?;
            }
            self.underlay.routes_in_sync = true;
            peers
        } else {
            let neighbours = self.netlink.neighbours().await?;
            // Traffic may already have replaced a deleted entry with one that the kernel does not keep resolved.
            for peer in installed.values() {
                nexthop::keep_resolved(&self.netlink, peer, &self.links, &neighbours).await;
            }
            nexthop::resolve_peers(&installed, &self.links, &neighbours)
        };
        let changed = peers
            .into_iter()
            .filter(|(number, peer)| installed.get(number) != Some(peer));
        let operations: Vec<_> = changed
            .map(|(number, peer)| Operation::Put(Entry::Peer(number, peer)))
            .collect();
        self.state.apply(&operations)?;
        if happened & (LINKS | ROUTES) != 0 {
            self.refresh_host_routes().await?;
        }
        Ok(())
    }

    async fn restore_host_settings(&mut self, happened: u8) -> Result<(), Error> {
        let has_changed = std::mem::take(&mut self.refresh.host_port_changed);
        if has_changed || happened & (REMOVAL | FIREWALL) != 0 {
            let table = (happened & FIREWALL != 0).then_some(&mut self.ports.host_firewall);
            port::host::repair(&self.netlink, &mut self.ports.host_port, table).await?;
        }
        if happened & (ROUTES | FIREWALL) != 0 {
            self.wireguard_source
                .enforce(&self.local, happened & FIREWALL != 0)
                .await?;
        }
        Ok(())
    }

    /// Makes [`Self::changed`] recheck everything as soon as possible.
    pub(crate) fn schedule_full_check(&mut self) {
        self.underlay.devices.retry_soon();
        self.refresh.pending |= POLL_DUE;
        self.refresh.events.raise(ALL);
    }

    async fn poll(&mut self) {
        if let Err(error) = self.return_former_ports().await {
            warn!(
                error = error.with_causes(),
                "cannot return a detached interface to the host"
            );
        }
        self.stubs.repair(&self.netlink, &self.links).await;
        if let Err(error) = self.device_setup().poll().await {
            warn!(error = error.with_causes(), "cannot keep the tunnel devices");
        }
        let host = HostState {
            is_upgrading: self.upgrade.is_pending(),
            local: self.local,
            pins: &self.stubs.pins,
            state: &self.state,
            links: &self.links,
            devices: &self.underlay.devices,
        };
        self.monitors.poll(&host);
        self.verify_if_due();
    }

    /// Borrows what the tunnel devices need.
    pub(crate) fn device_setup(&mut self) -> DeviceSetup<'_> {
        DeviceSetup {
            devices: &mut self.underlay.devices,
            node: self.node,
            local: self.local,
            netlink: &self.netlink,
            stubs: &mut self.stubs,
            state: &mut self.state,
            upgrading: self.upgrade.is_pending(),
        }
    }

    /// The local and remote address of an installed tunnel. The local one is taken from the configuration.
    fn ends(&self, peer: &Peer) -> Ends {
        let remote = ip(peer.remote);
        let local = self.local.addresses().find(|local| local.is_ipv4() == remote.is_ipv4());
        (local.unwrap_or_else(|| ip(peer.local)), remote)
    }

    /// Reopens closed netlink connections. A message that cannot be decoded closes its connection.
    pub(crate) fn reconnect(&mut self) -> Result<(), Error> {
        if self.netlink.is_closed() {
            self.netlink = Netlink::connect()?;
        }
        if self.refresh.events.is_closed() {
            self.refresh.events = Events::subscribe()?;
            // Events may have been missed, so installed routes may be stale.
            self.underlay.routes_in_sync = false;
        }
        Ok(())
    }
}
