//! Coalesces rtnetlink notifications into dirty flags and a set of changed interfaces.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt as _;
use nix::libc::{NETLINK_NETFILTER, NETLINK_ROUTE, NETLINK_XFRM};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::TcHandle;
use rtnetlink::proto::NetlinkUnsolicitedStream;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::netlink::connect_failed;
use crate::error::Error;

/// An address, or an interface that may matter to the underlay, was added, removed or changed.
pub(crate) const LINKS: u8 = 1;
/// A route, routing rule, nexthop object or IPsec policy was added, removed or changed.
pub(crate) const ROUTES: u8 = 2;
/// A neighbour entry was added, removed or changed.
pub(crate) const NEIGHBOURS: u8 = 4;
/// Any interface or its root qdisc was added, removed or changed.
pub(crate) const ANY_LINK: u8 = 8;
/// An address, route or routing rule was removed.
pub(crate) const REMOVAL: u8 = 64;
/// One of Fabric's nftables tables, or iptables' `FORWARD` chain, has changed.
pub(crate) const FIREWALL: u8 = 128;
/// All flags, which are set at startup and after notifications were lost.
pub(crate) const ALL: u8 = LINKS | ROUTES | NEIGHBOURS | ANY_LINK | REMOVAL | FIREWALL;

const GROUPS: [MulticastGroup; 9] = [
    MulticastGroup::Tc,
    MulticastGroup::Ipv4Rule,
    MulticastGroup::Ipv6Rule,
    MulticastGroup::Link,
    MulticastGroup::Neigh,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
];

const RTNLGRP_NEXTHOP: u32 = 32;
const XFRMNLGRP_POLICY: u32 = 4;
const NFNLGRP_NFTABLES: u32 = 7;

/// A subscription to rtnetlink notifications, which ends on drop.
#[derive(Debug)]
pub(crate) struct Events {
    dirty: Arc<DirtyFlags>,
    listener: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct DirtyFlags {
    bits: AtomicU8,
    /// The indexes of the changed interfaces; `None` if any may have changed.
    links: Mutex<Option<BTreeSet<u32>>>,
    woken: Notify,
}

impl DirtyFlags {
    fn raise(&self, bits: u8) {
        if bits == ALL {
            *self.links() = None;
        }
        self.bits.fetch_or(bits, Ordering::AcqRel);
        self.woken.notify_one();
    }

    fn links(&self) -> MutexGuard<'_, Option<BTreeSet<u32>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, payload: &NetlinkPayload<RouteNetlinkMessage>) {
        use RouteNetlinkMessage as Message;
        let NetlinkPayload::InnerMessage(message) = payload else {
            // The socket buffer overflowed, so notifications were lost.
            return self.raise(ALL);
        };
        let link_changed = |ifindex| {
            self.links().iter_mut().for_each(|links| _ = links.insert(ifindex));
            ANY_LINK
        };
        self.raise(match message {
            Message::NewLink(link) | Message::DelLink(link) => link_changed(link.header.index),
            Message::NewQdisc(qdisc) | Message::DelQdisc(qdisc) if qdisc.header.parent == TcHandle::ROOT => {
                link_changed(qdisc.header.index.cast_unsigned())
            }
            Message::NewAddress(_) => LINKS,
            Message::DelAddress(_) => LINKS | REMOVAL,
            Message::NewRoute(_) | Message::NewRule(_) => ROUTES,
            Message::DelRoute(_) | Message::DelRule(_) => ROUTES | REMOVAL,
            Message::NewNeighbour(_) | Message::DelNeighbour(_) => NEIGHBOURS,
            _ => return,
        });
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

impl Events {
    /// Subscribes in this thread's network namespace, with all flags initially set. It uses a dedicated socket, so that
    /// an overflow cannot lose replies to requests.
    pub(crate) fn subscribe() -> Result<Self, Error> {
        let (connection, _, messages) = rtnetlink::new_multicast_connection(&GROUPS).map_err(connect_failed)?;
        let nexthops = subscribe_raw(NETLINK_ROUTE, RTNLGRP_NEXTHOP).map_err(connect_failed)?;
        // The kernel may lack IPsec.
        let ipsec = subscribe_raw(NETLINK_XFRM, XFRMNLGRP_POLICY).ok();
        let others = [nexthops].into_iter().chain(ipsec).collect();
        let dirty = Arc::new(DirtyFlags {
            bits: AtomicU8::new(ALL),
            ..DirtyFlags::default()
        });
        let firewall = subscribe_raw(NETLINK_NETFILTER, NFNLGRP_NFTABLES).ok();
        let listener = tokio::spawn(listen(connection, messages, others, firewall, Arc::clone(&dirty)));
        Ok(Self { dirty, listener })
    }

    /// Whether the subscription has ended, so that another one is needed.
    pub(crate) fn is_closed(&self) -> bool {
        self.listener.is_finished()
    }

    /// Returns and clears the dirty flags.
    pub(crate) fn take(&self) -> u8 {
        self.dirty.bits.swap(0, Ordering::AcqRel)
    }

    /// Returns and clears the changed interfaces; `None` if any may have changed.
    pub(crate) fn take_links(&self) -> Option<BTreeSet<u32>> {
        self.dirty.links().replace(BTreeSet::new())
    }

    pub(crate) fn raise(&self, bits: u8) {
        self.dirty.raise(bits);
    }

    /// Resolves when a flag is set, which also happens when the subscription ends. Cancel-safe.
    pub(crate) fn wait(&self) -> impl Future<Output = ()> + use<> {
        let dirty = self.dirty.clone();
        async move {
            while dirty.bits.load(Ordering::Acquire) == 0 {
                // `Notify` stores a permit, so a flag that was set after the check is not missed.
                dirty.woken.notified().await;
            }
        }
    }
}

/// Subscribes to messages that `rtnetlink` cannot decode.
fn subscribe_raw(protocol: i32, group: u32) -> std::io::Result<TokioSocket> {
    let socket = TokioSocket::new(protocol)?;
    socket.socket_ref().bind_auto()?;
    socket.socket_ref().add_membership(group)?;
    Ok(socket)
}

async fn listen(
    connection: impl Future,
    mut messages: NetlinkUnsolicitedStream<RouteNetlinkMessage>,
    others: Vec<TokioSocket>,
    firewall: Option<TokioSocket>,
    dirty: Arc<DirtyFlags>,
) {
    let follow = async {
        while let Some(Ok((message, _))) = messages.next().await {
            dirty.record(&message.payload);
        }
    };
    let follow_others = futures::future::select_all(others.iter().map(|socket| {
        Box::pin(async {
            while socket.recv_from_full().await.is_ok() {
                dirty.raise(ROUTES);
            }
        })
    }));
    // The subscription ends as soon as any future does.
    tokio::select! {
        _ = connection => {}
        () = follow => {}
        () = follow_firewall(firewall, &dirty) => {}
        _ = follow_others => {}
    }
    dirty.raise(ALL);
}

/// Never ends. Other programs' large rule sets overflow the socket, which must not end the other subscriptions.
async fn follow_firewall(socket: Option<TokioSocket>, dirty: &DirtyFlags) {
    let Some(socket) = socket else {
        return std::future::pending().await;
    };
    let is_relevant = |message: &[u8]| {
        ["fabric", "FORWARD"]
            .iter()
            .any(|name| message.windows(name.len()).any(|bytes| bytes == name.as_bytes()))
    };
    loop {
        if socket
            .recv_from_full()
            .await
            .map_or(true, |(message, _)| is_relevant(&message))
        {
            dirty.raise(FIREWALL);
        }
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrun_marks_everything_as_changed() {
        let dirty = DirtyFlags::default();
        *dirty.links() = Some(BTreeSet::new());
        let after = |payload| {
            dirty.record(&payload);
            (dirty.bits.load(Ordering::Acquire), dirty.links().clone())
        };
        let new_link = RouteNetlinkMessage::NewLink(Default::default());
        assert_eq!(
            after(NetlinkPayload::InnerMessage(new_link)),
            (ANY_LINK, Some([0].into()))
        );
        assert_eq!(after(NetlinkPayload::Overrun(Vec::new())), (ALL, None));
    }
}
