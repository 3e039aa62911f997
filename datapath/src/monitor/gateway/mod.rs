//! Gateway failover. Every host probes the gateway nodes, whose datapaths reply with their readiness, and chooses the
//! active node independently.

mod announcer;
mod election;
mod neighbours;
mod node;
mod segment;
mod uplink;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use aya::Ebpf;
use datapath_common::gateway::{ReadinessKey, Uplink};
use datapath_common::probe::readiness_request;
use datapath_common::{Address, PEER_CONFIRMED, Peer};
use overlay::fact::Vtep;
use overlay::object::domain::Encryption;

use self::election::Readiness;
use self::neighbours::OnLinkMap;
use self::uplink::UplinkMonitor;
use super::probe::Request;
use super::probe::sockets::Sockets;
use crate::bpf::maps::elements;
use crate::encryption::{ENCRYPTED_PEERS, EncryptedTunnels};
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::sys::map_handle::MapHandle;
use crate::sys::netlink::Netlink;
use crate::table::tables::address;

/// The time between rounds.
pub const GATEWAY_INTERVAL: Duration = Duration::from_millis(100);

/// Gateways that have the same nodes, interface and next hops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedUplink {
    /// The tunnel endpoints of the nodes; `None` for this host and for unknown ones.
    pub nodes: Vec<Option<Vtep>>,
    /// The positions in `nodes` of the nodes whose daemon is down.
    pub stopped: BTreeSet<usize>,
    /// This host's position in `nodes`, if it is a gateway node.
    pub own: Option<usize>,
    /// The external interface.
    pub interface: String,
    /// The upstream routers.
    pub next_hops: Vec<IpAddr>,
    /// The addresses to announce.
    pub addresses: BTreeSet<IpAddr>,
    /// The strictest setting of the gateways' domains. Probes take the same tunnels as that domain's packets.
    pub encryption: Encryption,
}

/// An uplink as this host sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UplinkStatus {
    /// The input of [`crate::Datapath::set_uplinks`].
    pub uplink: Uplink,
    /// The name of each node's [`overlay::forwarding::edge::NodeState`].
    pub nodes: Vec<&'static str>,
    /// What is wrong with this host as a gateway node.
    pub problem: Option<String>,
}

/// Probes gateway nodes and next hops, and announces external addresses.
#[derive(Debug)]
pub struct GatewayMonitor {
    local: LocalVtep,
    netlink: Netlink,
    sockets: Sockets,
    encrypted_sockets: Sockets,
    encrypted_peers: MapHandle<Address, Peer>,
    replies: MapHandle<ReadinessKey, u32>,
    installed: MapHandle<u64, Uplink>,
    on_link: OnLinkMap,
    watched: BTreeMap<u64, UplinkMonitor>,
    rounds: u64,
}

impl GatewayMonitor {
    pub(crate) fn open(ebpf: &Ebpf, local: LocalVtep, tunnels: &EncryptedTunnels) -> Result<Self, Error> {
        Ok(Self {
            local,
            netlink: Netlink::connect()?,
            sockets: Sockets::default(),
            encrypted_sockets: Sockets::encrypted(tunnels.namespace.clone()),
            encrypted_peers: elements(ebpf, ENCRYPTED_PEERS)?,
            replies: elements(ebpf, "READINESS")?,
            installed: elements(ebpf, "UPLINKS")?,
            on_link: elements(ebpf, "ON_LINK")?,
            watched: BTreeMap::new(),
            rounds: 0,
        })
    }

    /// Reads the replies to the last round and sends the next. Call it every [`GATEWAY_INTERVAL`].
    pub async fn round(
        &mut self,
        wanted: &BTreeMap<u64, WantedUplink>,
        drained: bool,
    ) -> Result<BTreeMap<u64, UplinkStatus>, Error> {
        if self.netlink.is_closed() {
            self.netlink = Netlink::connect()?;
        }
        self.rounds += 1;
        self.watched.retain(|id, _| wanted.contains_key(id));
        let (replies, mut statuses) = (BTreeMap::from_iter(self.replies.drain()?), BTreeMap::new());
        for (&id, wanted) in wanted {
            let reply = |node| replies.get(&ReadinessKey { uplink: id, node }).copied();
            let nodes = wanted.nodes.iter().enumerate().map(|(position, vtep)| {
                let ends = self.local.tunnel(vtep.as_ref()?)?;
                let request = Request {
                    ends,
                    sequence: 0,
                    nonce: id,
                    size: 0,
                    lane: self.rounds,
                };
                let peer = self.encrypted_peers.get(&address(ends.1)).ok().flatten();
                let sockets = match wanted
                    .encryption
                    .applies(peer.is_some_and(|it| it.flags & PEER_CONFIRMED != 0))
                {
                    true => &mut self.encrypted_sockets,
                    false => &mut self.sockets,
                };
                // A probe that cannot be sent counts as lost.
                let _ = sockets.send(&request, self.local.port, &readiness_request(id));
                let readiness = Readiness::decode(reply(address(ends.1))?);
                Some(match wanted.stopped.contains(&position) {
                    true => readiness.without_daemon(),
                    false => readiness,
                })
            });
            let (nodes, installed) = (Vec::from_iter(nodes), self.installed.get(&id)?);
            let watched = self
                .watched
                .entry(id)
                .or_insert_with(|| UplinkMonitor::new(id, installed));
            watched.observe(&nodes, reply([0; 16]).is_some());
            statuses.insert(id, watched.decide(&self.netlink, wanted, drained).await);
            watched.resolve_neighbours(&self.on_link)?;
        }
        Ok(statuses)
    }
}
