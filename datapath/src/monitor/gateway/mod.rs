//! Gateway failover. Every host probes the gateway nodes, whose datapaths reply with their readiness, and chooses the
//! active node independently.

mod announcer;
pub(crate) mod bgp;
mod election;
pub(crate) mod export;
mod neighbours;
mod node;
mod segment;
mod uplink;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aya::Ebpf;
use datapath_common::gateway::{ReadinessKey, Uplink};
use datapath_common::probe::readiness_request;
use datapath_common::{Address, PEER_CONFIRMED, Peer};
use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::object::domain::Encryption;
use tokio::sync::watch;

use self::bgp::{BgpMonitor, LearnedRoutes};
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
    /// The next hops of static routes, which do not affect a node's readiness.
    pub route_hops: BTreeSet<IpAddr>,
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
    /// The replies to the previous round.
    received: BTreeMap<ReadinessKey, u32>,
    installed: MapHandle<u64, Uplink>,
    bgp: BgpMonitor,
    on_link: OnLinkMap,
    watched: BTreeMap<u64, UplinkMonitor>,
    rounds: u64,
}

impl GatewayMonitor {
    pub(crate) fn open(
        ebpf: &Ebpf,
        node: NodeId,
        local: LocalVtep,
        tunnels: &EncryptedTunnels,
        learned: watch::Receiver<Arc<LearnedRoutes>>,
    ) -> Result<Self, Error> {
        Ok(Self {
            local,
            netlink: Netlink::connect()?,
            sockets: Sockets::default(),
            encrypted_sockets: Sockets::encrypted(tunnels.namespace.clone()),
            encrypted_peers: elements(ebpf, ENCRYPTED_PEERS)?,
            replies: elements(ebpf, "READINESS")?,
            received: BTreeMap::new(),
            installed: elements(ebpf, "UPLINKS")?,
            bgp: BgpMonitor::new(node, elements(ebpf, "BGP_NODES")?, learned),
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
        self.received = BTreeMap::from_iter(self.replies.drain()?);
        let mut statuses = BTreeMap::new();
        for (&id, wanted) in wanted {
            let nodes = wanted.nodes.iter().enumerate().map(|(position, vtep)| {
                let readiness = Readiness::decode(self.probe(id, vtep.as_ref()?, wanted.encryption)?);
                Some(match wanted.stopped.contains(&position) {
                    true => readiness.without_daemon(),
                    false => readiness,
                })
            });
            let (nodes, installed) = (Vec::from_iter(nodes), self.installed.get(&id)?);
            let was_probed = self.reply(id, [0; 16]).is_some();
            let watched = self
                .watched
                .entry(id)
                .or_insert_with(|| UplinkMonitor::new(id, installed));
            watched.observe(&nodes, was_probed);
            statuses.insert(id, watched.decide(&self.netlink, wanted, drained).await);
            watched.resolve_neighbours(&self.on_link)?;
        }
        Ok(statuses)
    }

    /// Probes a node, and returns its reply to the previous round.
    fn probe(&mut self, uplink: u64, vtep: &Vtep, encryption: Encryption) -> Option<u32> {
        let ends = self.local.tunnel(vtep)?;
        let request = Request {
            ends,
            sequence: 0,
            nonce: uplink,
            size: 0,
            lane: self.rounds,
        };
        let peer = self.encrypted_peers.get(&address(ends.1)).ok().flatten();
        let sockets = match encryption.applies(peer.is_some_and(|it| it.flags & PEER_CONFIRMED != 0)) {
            true => &mut self.encrypted_sockets,
            false => &mut self.sockets,
        };
        // A probe that cannot be sent counts as lost.
        let _ = sockets.send(&request, self.local.port, &readiness_request(uplink));
        self.reply(uplink, address(ends.1))
    }

    /// The address zero has a reply if another host has probed this one.
    fn reply(&self, uplink: u64, node: Address) -> Option<u32> {
        self.received.get(&ReadinessKey { uplink, node }).copied()
    }
}
