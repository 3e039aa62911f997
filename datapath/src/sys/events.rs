//! Coalesces rtnetlink notifications into three dirty flags.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::TcHandle;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket, protocols};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::netlink::connect_failed;
use crate::error::Error;

/// An interface, an address or a root qdisc was added, removed or changed.
pub(crate) const LINKS: u8 = 1;
/// A route, routing rule, nexthop object or IPsec policy was added, removed or changed.
pub(crate) const ROUTES: u8 = 2;
/// A neighbour entry was added, removed or changed.
pub(crate) const NEIGHBOURS: u8 = 4;
/// All flags, which are set at startup and after notifications were lost.
const ALL: u8 = LINKS | ROUTES | NEIGHBOURS;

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

/// A subscription to rtnetlink notifications, which ends on drop.
#[derive(Debug)]
pub(crate) struct Events {
    dirty: Arc<DirtyFlags>,
    listener: JoinHandle<()>,
}

#[derive(Debug)]
struct DirtyFlags {
    bits: AtomicU8,
    woken: Notify,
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
        let nexthops = subscribe_raw(protocols::NETLINK_ROUTE, RTNLGRP_NEXTHOP).map_err(connect_failed)?;
        // The kernel may lack IPsec.
        let ipsec = subscribe_raw(protocols::NETLINK_XFRM, XFRMNLGRP_POLICY).ok();
        let others = [nexthops].into_iter().chain(ipsec).collect();
        let happened = Arc::new(DirtyFlags {
            bits: AtomicU8::new(ALL),
            woken: Notify::new(),
        });
        let listener = tokio::spawn(listen(connection, messages, others, Arc::clone(&happened)));
        Ok(Self {
            dirty: happened,
            listener,
        })
    }

    /// Whether the subscription has ended, so that another one is needed.
    pub(crate) fn is_closed(&self) -> bool {
        self.listener.is_finished()
    }

    /// Returns and clears the dirty flags.
    pub(crate) fn take(&self) -> u8 {
        self.dirty.bits.swap(0, Ordering::AcqRel)
    }

    /// Resolves when a flag is set, which also happens when the subscription ends. Cancel-safe.
    pub(crate) async fn wait(&self) {
        while self.dirty.bits.load(Ordering::Acquire) == 0 {
            // `Notify` stores a permit, so a flag that was set after the check is not missed.
            self.dirty.woken.notified().await;
        }
    }
}

/// Subscribes to messages that `rtnetlink` cannot decode.
fn subscribe_raw(protocol: isize, group: u32) -> std::io::Result<TokioSocket> {
    let mut socket = TokioSocket::new(protocol)?;
    socket.socket_mut().bind_auto()?;
    socket.socket_mut().add_membership(group)?;
    Ok(socket)
}

async fn listen(
    connection: impl Future<Output = ()>,
    mut messages: UnboundedReceiver<(NetlinkMessage<RouteNetlinkMessage>, SocketAddr)>,
    others: Vec<TokioSocket>,
    happened: Arc<DirtyFlags>,
) {
    let note = |bits| {
        happened.bits.fetch_or(bits, Ordering::AcqRel);
        happened.woken.notify_one();
    };
    let boil_down = async {
        while let Some((message, _)) = messages.next().await {
            note(bits(&message.payload));
        }
    };
    let follow_others = futures::future::select_all(others.iter().map(|socket| {
        Box::pin(async {
            while socket.recv_from_full().await.is_ok() {
                note(ROUTES);
            }
        })
    }));
    // The subscription ends as soon as any future does.
    tokio::select! {
        () = connection => {}
        () = boil_down => {}
        _ = follow_others => {}
    }
    note(ALL);
}

fn bits(payload: &NetlinkPayload<RouteNetlinkMessage>) -> u8 {
    use RouteNetlinkMessage as Message;
    match payload {
        NetlinkPayload::InnerMessage(message) => match message {
            Message::NewLink(_) | Message::DelLink(_) | Message::NewAddress(_) | Message::DelAddress(_) => LINKS,
            Message::NewQueueDiscipline(qdisc) | Message::DelQueueDiscipline(qdisc)
                if qdisc.header.parent == TcHandle::ROOT =>
            {
                LINKS
            }
            Message::NewRoute(_) | Message::DelRoute(_) | Message::NewRule(_) | Message::DelRule(_) => ROUTES,
            Message::NewNeighbour(_) | Message::DelNeighbour(_) => NEIGHBOURS,
            _ => 0,
        },
        // The socket buffer overflowed, so notifications were lost.
        _ => ALL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrun_sets_all_flags() {
        assert_eq!(bits(&NetlinkPayload::Overrun(Vec::new())), ALL);
        assert_eq!(
            bits(&NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewLink(
                Default::default()
            ))),
            LINKS
        );
    }
}
