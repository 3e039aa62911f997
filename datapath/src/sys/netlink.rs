//! Reads links, addresses, routes and neighbours over rtnetlink.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;

use aya::programs::TcAttachType;
use futures::{FutureExt as _, StreamExt as _, TryStream, TryStreamExt as _};
use ipnet::IpNet;
use rtnetlink::Handle;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressProtocol};
use rtnetlink::packet_route::link::{
    InfoKind, LinkAttribute, LinkExtMask, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, State,
};
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use rtnetlink::packet_route::nsid::{NsIdAttribute, NsIdMessage};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteNextHop, RouteNextHopAttribute, RouteVia,
};
use rtnetlink::packet_route::tc::{TcHandle, TcMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::proto::ConnectionHandle;
use tokio::runtime::RuntimeFlavor;
use tokio::task::{JoinHandle, block_in_place};

use super::tunnel::{self, Tunnel};
use crate::error::Error;

/// The protocol value (`IFA_PROTO`, `NDA_PROTOCOL`) that marks addresses and neighbours as ours. No known daemon uses
/// it.
pub(crate) const OUR_PROTOCOL: u8 = 0xfa;

/// A connection to the kernel. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct Netlink {
    pub(crate) handle: Handle,
    /// A second socket, because `handle` abandons a dump when the table changes, which on a busy host may be every time.
    pub(super) dumps: ConnectionHandle<RouteNetlinkMessage>,
    connection: JoinHandle<()>,
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// The kernel handles a request in the sender's thread, which may wait seconds for the RTNL lock. The runtime's other tasks,
/// such as DNS and health checks, must continue meanwhile.
pub(crate) fn spawn_connection(connection: impl Future + Send + 'static) -> JoinHandle<()> {
    let connection = connection.map(drop);
    if tokio::runtime::Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return tokio::spawn(connection);
    }
    let mut connection = Box::pin(connection);
    tokio::spawn(poll_fn(move |context| {
        block_in_place(|| connection.as_mut().poll(context))
    }))
}

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Link {
    pub(crate) ifindex: u32,
    pub(crate) name: String,
    pub(crate) alias: String,
    pub(crate) group: u32,
    pub(crate) kind: Kind,
    /// Zero if it has no Ethernet address.
    pub(crate) mac: [u8; 6],
    /// It carries IP packets without a link-layer header, as a VPN's interface does.
    pub(crate) is_bare: bool,
    pub(crate) mtu: u32,
    pub(crate) up: bool,
    /// The link has a carrier.
    pub(crate) carrier: bool,
    /// The kernel transmits on it: it is up, and the kernel has processed its carrier.
    pub(crate) operational: bool,
    pub(crate) no_arp: bool,
    pub(crate) promiscuous: bool,
    /// It has a root qdisc, which may limit what it sends.
    pub(crate) has_qdisc: bool,
    /// The bridge, bond or VRF it is a port of.
    pub(crate) master: Option<u32>,
    /// A veth's peer: its index, and its namespace ID (nsid) if it is in another namespace.
    pub(crate) peer: (Option<u32>, Option<i32>),
}

/// The interface types that the datapath distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Kind {
    Veth,
    Tun,
    Loopback,
    /// A VXLAN or Geneve device.
    Tunnel(Tunnel),
    /// A bridge, bond, VRF or encrypted tunnel, which cannot be a workload's interface.
    Infrastructure,
    #[default]
    Other,
}

/// An address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub(crate) ifindex: u32,
    pub(crate) ip: IpAddr,
    pub(crate) prefix: u8,
    /// We added it.
    pub(crate) ours: bool,
    /// Duplicate address detection is running or has failed.
    pub(crate) tentative: bool,
    /// It should not be the source of new connections.
    pub(crate) deprecated: bool,
}

/// The result of a route lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) ifindex: u32,
    /// `None` if the destination is on the link.
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) mtu: Option<u32>,
}

/// Maximum number of entries read from a dump in a workload's namespace.
pub(crate) const READ_MAX: usize = 65_536;

/// Collects at most `most` entries of a dump. The caller must then close the connection, or the kernel keeps sending
/// the rest.
pub(crate) async fn at_most<T>(
    most: usize,
    list: impl TryStream<Ok = T, Error = rtnetlink::Error>,
) -> Result<Vec<T>, rtnetlink::Error> {
    list.into_stream().take(most).try_collect().await
}

/// An entry of the neighbour table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Neighbour {
    /// Its MAC address, if it is resolved.
    pub(crate) mac: Option<[u8; 6]>,
    /// We added it.
    pub(crate) ours: bool,
    /// It is a static entry, which Fabric must not change.
    pub(crate) is_static: bool,
}

/// Neighbours by interface and address.
pub(crate) type Neighbours = BTreeMap<(u32, IpAddr), Neighbour>;

impl Netlink {
    /// Connects in the network namespace of this thread. Needs a tokio runtime.
    pub(crate) fn connect() -> Result<Self, Error> {
        let (connection, handle, _) = rtnetlink::new_connection().map_err(connect_failed)?;
        let (dump_connection, dumps, _) = rtnetlink::proto::new_connection(nix::libc::NETLINK_ROUTE)
            .map_err(|error| connect_failed(std::io::Error::other(error)))?;
        Ok(Self {
            handle,
            dumps,
            connection: spawn_connection(futures::future::select(connection, dump_connection)),
        })
    }

    /// Whether the kernel or the runtime closed the connection, so that another one is needed.
    pub(crate) fn is_closed(&self) -> bool {
        self.connection.is_finished()
    }

    /// Every interface, by index.
    pub(crate) async fn links(&self) -> Result<BTreeMap<u32, Link>, Error> {
        let mut query = LinkMessage::default();
        query.attributes.push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
        let messages = self.dump(RouteNetlinkMessage::GetLink(query)).await;
        Ok(messages
            .map_err(Error::netlink("list links"))?
            .iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewLink(link) => Some((link.header.index, parse_link(link))),
                _ => None,
            })
            .collect())
    }

    /// One interface; `None` if it is gone.
    pub(crate) async fn link(&self, ifindex: u32) -> Result<Option<Link>, Error> {
        let get = self.handle.link().dump().match_ifindex(ifindex);
        one(get.execute().try_next().await).map_err(Error::netlink("look at a link"))
    }

    /// The interface with a name; `None` if there is none.
    pub(crate) async fn link_named(&self, name: &str) -> Result<Option<Link>, Error> {
        let get = self.handle.link().dump().match_name(name);
        one(get.execute().try_next().await).map_err(Error::netlink(format!("look at {name}")))
    }

    /// One interface in the namespace with the given nsid; `None` if either is gone.
    pub(crate) async fn link_in_namespace(&self, namespace: i32, ifindex: u32) -> Result<Option<Link>, Error> {
        let mut get = self.handle.link().dump().match_ifindex(ifindex);
        get.message_mut().attributes.push(LinkAttribute::IfNetNsId(namespace));
        match get.execute().try_next().await {
            // The namespace is gone.
            Err(rtnetlink::Error::NetlinkError(e)) if e.code == -nix::libc::EINVAL => Ok(None),
            answer => one(answer).map_err(Error::netlink("look at a link of a namespace")),
        }
    }

    /// Every address of every interface.
    pub(crate) async fn addresses(&self) -> Result<Vec<InterfaceAddress>, Error> {
        let messages = self
            .dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()))
            .await;
        Ok(messages
            .map_err(Error::netlink("list addresses"))?
            .iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewAddress(address) => parse_address(address),
                _ => None,
            })
            .collect())
    }

    /// The addresses of an interface in a workload's namespace. The workload controls their number, so at most
    /// `READ_MAX` are read.
    pub(crate) async fn addresses_of(&self, ifindex: u32) -> Result<Vec<InterfaceAddress>, Error> {
        let all = at_most(READ_MAX, self.dump_addresses()).await;
        let all = all.map_err(Error::netlink("list the addresses in the namespace"))?;
        let all = all.iter().filter_map(parse_address);
        Ok(all.filter(|owned| owned.ifindex == ifindex).collect())
    }

    /// The kernel's route for packets from `local` to `remote`; `None` if there is none.
    pub(crate) async fn route(&self, local: IpAddr, remote: IpAddr) -> Result<Option<Route>, Error> {
        let found = self.lookup(local, remote, RouteFlags::empty()).await?;
        let Some(mut route) = found.as_ref().and_then(parse_route) else {
            return Ok(None);
        };
        // Only a configured MTU counts: one learned from ICMP appears and expires without a notification.
        if route.mtu.is_some() {
            route.mtu = self
                .lookup(local, remote, RouteFlags::FibMatch)
                .await?
                .as_ref()
                .and_then(route_mtu);
        }
        Ok(Some(route))
    }

    pub(crate) async fn lookup(
        &self,
        local: IpAddr,
        remote: IpAddr,
        flags: RouteFlags,
    ) -> Result<Option<RouteMessage>, Error> {
        if local.is_ipv4() != remote.is_ipv4() {
            return Ok(None);
        }
        let mut message = RouteMessage::default();
        let (header, length) = (&mut message.header, IpNet::from(remote).prefix_len());
        (header.address_family, header.flags) = (remote.into(), flags);
        (header.source_prefix_length, header.destination_prefix_length) = (length, length);
        message.attributes = vec![
            RouteAttribute::Destination(remote.into()),
            RouteAttribute::Source(local.into()),
        ];
        match async { self.handle.route().lookup(message)?.execute().try_next().await }.await {
            Ok(message) => Ok(message),
            // A missing route or local address is a state of the host, not a failed request.
            Err(rtnetlink::Error::NetlinkError(_)) => Ok(None),
            Err(e) => Err(Error::netlink(format!("look up the route to {remote}"))(e)),
        }
    }

    /// Handles of the filters of an interface's clsact qdisc; none if it has no such qdisc.
    pub(crate) async fn filters(&self, link: &Link, direction: TcAttachType) -> Result<Vec<u32>, Error> {
        let mut query = TcMessage::with_index(link.ifindex.cast_signed());
        query.header.parent = match direction {
            TcAttachType::Ingress => TcHandle::new(TcHandle::CLSACT.major, TcHandle::MIN_INGRESS),
            _ => TcHandle::new(TcHandle::CLSACT.major, TcHandle::MIN_EGRESS),
        };
        let messages = self.dump(RouteNetlinkMessage::GetFilter(query)).await;
        Ok(messages
            .map_err(Error::netlink(format!("look at the filters of {}", link.name)))?
            .iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewFilter(filter) => Some(filter.header.handle.into()),
                _ => None,
            })
            .collect())
    }

    /// The neighbour tables of IPv4 and IPv6.
    pub(crate) async fn neighbours(&self) -> Result<Neighbours, Error> {
        let messages = self
            .dump(RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default()))
            .await;
        Ok(messages
            .map_err(Error::netlink("list neighbours"))?
            .iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewNeighbour(neighbour) => parse_neighbour(neighbour),
                _ => None,
            })
            .collect())
    }

    /// The nsid that this namespace has assigned to the one open as `file`; `None` if there is none.
    pub(crate) async fn nsid(&self, file: u32) -> Result<Option<i32>, Error> {
        let mut message = NsIdMessage::default();
        message.attributes.push(NsIdAttribute::Fd(file));
        let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetNsId(message));
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK;
        let failed = || Error::netlink("look up a namespace's number");
        let mut answers = self.handle.request(request).map_err(failed())?;
        let mut number = None;
        while let Some(answer) = answers.next().await {
            match answer.map_err(failed())?.payload {
                NetlinkPayload::Error(e) => return Err(failed()(rtnetlink::Error::NetlinkError(e))),
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewNsId(found)) => {
                    number = found.attributes.iter().find_map(|attribute| match attribute {
                        NsIdAttribute::Id(id) if *id >= 0 => Some(*id),
                        _ => None,
                    });
                }
                _ => {}
            }
        }
        Ok(number)
    }
}

fn one(answer: Result<Option<LinkMessage>, rtnetlink::Error>) -> Result<Option<Link>, rtnetlink::Error> {
    match answer {
        Ok(message) => Ok(message.as_ref().map(parse_link)),
        Err(rtnetlink::Error::NetlinkError(e)) if e.code == -nix::libc::ENODEV => Ok(None),
        Err(e) => Err(e),
    }
}

pub(crate) fn connect_failed(source: std::io::Error) -> Error {
    Error::Netlink {
        action: "open a netlink socket".into(),
        source,
    }
}

pub(crate) fn parse_link(message: &LinkMessage) -> Link {
    let mut link = Link {
        ifindex: message.header.index,
        up: message.header.flags.contains(LinkFlags::Up),
        no_arp: message.header.flags.contains(LinkFlags::NoArp),
        promiscuous: message.header.flags.contains(LinkFlags::Promisc),
        is_bare: matches!(
            message.header.link_layer_type,
            LinkLayerType::None
                | LinkLayerType::Ppp
                | LinkLayerType::Rawip
                | LinkLayerType::Tunnel
                | LinkLayerType::Tunnel6
                | LinkLayerType::Sit
                | LinkLayerType::Ipgre
                | LinkLayerType::Ip6gre
        ),
        ..Link::default()
    };
    if message.header.flags.contains(LinkFlags::Loopback) {
        link.kind = Kind::Loopback;
    }
    let mut oper_state = State::Down;
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::IfAlias(alias) => link.alias.clone_from(alias),
            LinkAttribute::Group(group) => link.group = *group,
            LinkAttribute::Address(mac) => link.mac = mac.as_slice().try_into().unwrap_or_default(),
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Qdisc(kind) => link.has_qdisc = !matches!(kind.as_str(), "noqueue" | "noop"),
            LinkAttribute::Carrier(carrier) => link.carrier = *carrier,
            LinkAttribute::OperState(state) => oper_state = *state,
            LinkAttribute::Controller(master) => link.master = Some(*master).filter(|master| *master != 0),
            LinkAttribute::Link(peer) => link.peer.0 = Some(*peer),
            LinkAttribute::LinkNetNsId(namespace) => link.peer.1 = Some(*namespace),
            LinkAttribute::LinkInfo(infos) => link.kind = infos.iter().find_map(kind).unwrap_or(link.kind),
            _ => {}
        }
    }
    link.operational = match oper_state {
        State::Up => true,
        // Devices that do not track a carrier stay in this state. A veth does track one, so it is not ready yet.
        State::Unknown => link.kind != Kind::Veth,
        _ => false,
    };
    link
}

fn kind(info: &LinkInfo) -> Option<Kind> {
    match info {
        LinkInfo::Kind(InfoKind::Veth) => Some(Kind::Veth),
        LinkInfo::Kind(InfoKind::Tun) => Some(Kind::Tun),
        LinkInfo::Kind(InfoKind::Bridge | InfoKind::Bond | InfoKind::Vrf | InfoKind::Wireguard | InfoKind::Xfrm) => {
            Some(Kind::Infrastructure)
        }
        other => tunnel::tunnel(other).map(Kind::Tunnel),
    }
}

fn parse_address(message: &AddressMessage) -> Option<InterfaceAddress> {
    let mut address = None;
    let mut local = None;
    let mut ours = false;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Address(ip) => address = Some(*ip),
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Protocol(AddressProtocol::Other(OUR_PROTOCOL)) => ours = true,
            _ => {}
        }
    }
    // On a point-to-point link, `Address` is the peer's address.
    let ip = local.or(address)?;
    Some(InterfaceAddress {
        ifindex: message.header.index,
        ip,
        prefix: message.header.prefix_len,
        tentative: message
            .header
            .flags
            .intersects(AddressHeaderFlags::Tentative | AddressHeaderFlags::DadFailed),
        deprecated: message.header.flags.contains(AddressHeaderFlags::Deprecated),
        ours,
    })
}

fn parse_route(message: &RouteMessage) -> Option<Route> {
    let ifindex = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    });
    Some(Route {
        ifindex: ifindex?,
        gateway: message.attributes.iter().find_map(gateway),
        mtu: route_mtu(message),
    })
}

/// The gateway of one next hop of a multipath route.
pub(crate) fn hop_gateway(hop: &RouteNextHop) -> Option<IpAddr> {
    hop.attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        RouteNextHopAttribute::Gateway(RouteAddress::Inet6(v6)) | RouteNextHopAttribute::Via(RouteVia::Inet6(v6)) => {
            Some(IpAddr::V6(*v6))
        }
        _ => None,
    })
}

/// The gateway of a route.
pub(crate) fn gateway(attribute: &RouteAttribute) -> Option<IpAddr> {
    match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        RouteAttribute::Gateway(RouteAddress::Inet6(v6)) | RouteAttribute::Via(RouteVia::Inet6(v6)) => {
            Some(IpAddr::V6(*v6))
        }
        _ => None,
    }
}

/// The MTU that a route sets.
pub(crate) fn route_mtu(message: &RouteMessage) -> Option<u32> {
    let metrics = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Metrics(metrics) => Some(metrics),
        _ => None,
    })?;
    metrics.iter().find_map(|metric| match metric {
        RouteMetric::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

fn parse_neighbour(message: &NeighbourMessage) -> Option<((u32, IpAddr), Neighbour)> {
    let mut ip = None;
    let mut mac = None;
    let mut ours = false;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => ip = Some(IpAddr::V4(*v4)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => ip = Some(IpAddr::V6(*v6)),
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            NeighbourAttribute::Protocol(protocol) => ours = u8::from(*protocol) == OUR_PROTOCOL,
            _ => {}
        }
    }
    let (valid, fixed) = match message.header.state {
        NeighbourState::Reachable | NeighbourState::Stale | NeighbourState::Delay | NeighbourState::Probe => {
            (true, false)
        }
        NeighbourState::Permanent | NeighbourState::NoArp => (true, true),
        _ => (false, false),
    };
    matches!(message.header.family, AddressFamily::Inet | AddressFamily::Inet6).then_some(())?;
    Some((
        (message.header.ifindex, ip?),
        Neighbour {
            mac: mac.filter(|_| valid),
            ours,
            is_static: fixed,
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn endless_dump_is_cut_off_at_the_limit() {
        let endless = futures::stream::repeat(7).map(Ok);
        assert_eq!(at_most(3, endless).await.expect("a list"), [7, 7, 7]);
    }
}
