//! The state of the gateway nodes that use BGP. A node has one routing table for all its gateways, so it is ready for all
//! or none of them. A gateway's list of nodes can therefore change without losing that state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datapath_common::Address;
use datapath_common::bgp::{BGP_UPLINK, BgpNode, LEVEL_DEFAULT_ROUTE, LEVEL_DOWN, LEVEL_READY, LEVEL_STANDBY};
use ipnet::IpNet;
use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::forwarding::Location;
use overlay::forwarding::edge::NodeState;
use overlay::object::domain::Encryption;
use tokio::sync::watch;

use super::GatewayMonitor;
use super::election::Recent;
use super::export::{Exporter, Offers};
use crate::error::Error;
use crate::sys::map_handle::MapHandle;
use crate::table::tables::address;

/// The key of this host in `BGP_NODES`.
const OWN_KEY: Address = [0; 16];
/// Rounds for which a new prefix is only a last resort, while the other hosts apply the same change and then, within a
/// second, report their UDP sessions to this node.
const SETTLING_ROUNDS: u64 = 20;

/// This host's part in all gateways that use BGP.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WantedBgp {
    /// Their other nodes.
    pub nodes: BTreeMap<NodeId, WantedBgpNode>,
    /// The external prefixes of those that have this host as a node.
    pub prefixes: BTreeSet<IpNet>,
    /// All domains have been applied since the daemon started, so nothing is missing.
    pub is_complete: bool,
}

/// A remote gateway node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedBgpNode {
    pub vtep: Vtep,
    /// The strictest setting of its gateways' domains.
    pub encryption: Encryption,
    /// Its daemon is down.
    pub is_stopped: bool,
}

/// The routes that the routing daemon has learned.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LearnedRoutes {
    /// The kernel's routing table.
    pub table: u32,
    /// The next hops of each prefix, as `via ADDRESS dev INTERFACE`.
    pub routes: BTreeMap<IpNet, Vec<String>>,
    /// Whether an IPv6 route, and an IPv4 route, leads to a router.
    pub has_router: [bool; 2],
    /// Whether the default route does.
    pub has_default: [bool; 2],
    /// The smallest MTU of their interfaces.
    pub mtu: u16,
}

/// The gateway nodes that use BGP, as this host sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BgpStatus {
    /// Each node's state for IPv6 and for IPv4.
    pub nodes: BTreeMap<Location, [NodeState; 2]>,
    /// Whether each node has a default route, for IPv6 and for IPv4.
    pub has_default: BTreeMap<Location, [bool; 2]>,
    /// The content of `BGP_NODES`. After a change, cached flows must choose their node again.
    pub programmed: BTreeMap<Address, BgpNode>,
    /// This host's prefixes, each with whether it is ready for it, and not only the last resort.
    pub announced: BTreeMap<IpNet, bool>,
    /// Some of them are a last resort only because they are new, as after a restart.
    pub is_settling: bool,
    pub learned: Arc<LearnedRoutes>,
    /// What else is wrong with this host as a gateway node.
    pub problem: Option<String>,
}

#[derive(Debug)]
pub(super) struct BgpMonitor {
    installed: MapHandle<Address, BgpNode>,
    learned: watch::Receiver<Arc<LearnedRoutes>>,
    exporter: Exporter,
    replies: BTreeMap<Address, Recent<u32>>,
    /// Whether any host is heard on the underlay.
    underlay: Recent<()>,
    /// The round in which each prefix was added.
    added: BTreeMap<IpNet, u64>,
}

impl BgpMonitor {
    pub(super) fn new(
        node: NodeId,
        installed: MapHandle<Address, BgpNode>,
        learned: watch::Receiver<Arc<LearnedRoutes>>,
    ) -> Self {
        Self {
            installed,
            learned,
            exporter: Exporter::new(node),
            replies: BTreeMap::new(),
            underlay: Recent::default(),
            added: BTreeMap::new(),
        }
    }

    /// Writes the nodes' states. Until `is_complete`, those of an earlier run stay.
    fn program(
        &self,
        installed: &BTreeMap<Address, BgpNode>,
        wanted: &BTreeMap<Address, BgpNode>,
        is_complete: bool,
    ) -> Result<(), Error> {
        let changed = wanted.iter().filter(|(key, node)| installed.get(*key) != Some(*node));
        let stale = installed.keys().filter(|key| is_complete && !wanted.contains_key(*key));
        self.installed
            .put(&Vec::from_iter(changed.map(|(key, node)| (*key, *node))))
            .and_then(|()| self.installed.remove(&Vec::from_iter(stale.copied())))
            .map_err(|stopped| stopped.error)
    }
}

impl GatewayMonitor {
    /// Probes the nodes that use BGP, programs their states, and updates this host's announcements. Call it after each
    /// [`Self::round`].
    pub async fn bgp_round(&mut self, wanted: &WantedBgp, drained: bool) -> Result<BgpStatus, Error> {
        let (installed, learned) = (self.bgp.installed.read()?, self.bgp.learned.borrow().clone());
        let (mut nodes, mut states, mut has_default) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut is_heard = self.reply(BGP_UPLINK, OWN_KEY).is_some();
        for (id, node) in &wanted.nodes {
            let Some((_, remote)) = self.local.tunnel(&node.vtep) else {
                continue;
            };
            let (key, reply) = (address(remote), self.probe(BGP_UPLINK, &node.vtep, node.encryption));
            is_heard |= reply.is_some();
            let recent = self.bgp.replies.entry(key).or_insert_with(|| {
                let mut earlier = Recent::default();
                earlier.update(installed.get(&key).map(|it| it.to_word()));
                earlier
            });
            recent.update(reply);
            let mut state = BgpNode::from_word(recent.get().unwrap_or(0));
            if node.is_stopped {
                state.levels = state.levels.map(|it| it.min(it & LEVEL_DEFAULT_ROUTE | LEVEL_STANDBY));
            }
            let named = |level| {
                recent
                    .get()
                    .map_or(NodeState::Unreachable, |_| node_state(level, node.is_stopped))
            };
            states.insert(Location::Host(*id), state.levels.map(named));
            has_default.insert(
                Location::Host(*id),
                state.levels.map(|it| it & LEVEL_DEFAULT_ROUTE != 0),
            );
            nodes.insert(key, state);
        }
        let own = own_state(&learned, drained);
        if !wanted.prefixes.is_empty() {
            states.insert(Location::Here, own.levels.map(|it| node_state(it, false)));
            has_default.insert(Location::Here, learned.has_default);
            nodes.insert(OWN_KEY, own);
        }
        let (bgp, round) = (&mut self.bgp, self.rounds);
        bgp.replies.retain(|key, _| nodes.contains_key(key));
        bgp.program(&installed, &nodes, wanted.is_complete)?;

        // A node that hears nobody cannot tell whether it is cut off or the only one left, so it stays the last resort.
        bgp.underlay.update((is_heard || wanted.nodes.is_empty()).then_some(()));
        let is_isolated = bgp.underlay.get().is_none();
        bgp.added.retain(|prefix, _| wanted.prefixes.contains(prefix));
        let announced = Offers::from_iter(wanted.prefixes.iter().map(|prefix| {
            let has_settled = round >= *bgp.added.entry(*prefix).or_insert(round) + SETTLING_ROUNDS;
            let is_ready = node_state(own.levels[usize::from(prefix.addr().is_ipv4())], false) == NodeState::Ready;
            (*prefix, is_ready && has_settled && !is_isolated)
        }));
        let exported = bgp
            .exporter
            .update(&self.netlink, &announced, wanted.is_complete, round)
            .await;
        let isolation =
            is_isolated.then(|| "it hears no other host, so its routes are only the last resort".to_owned());
        Ok(BgpStatus {
            nodes: states,
            programmed: nodes,
            has_default,
            announced,
            is_settling: bgp.added.values().any(|added| round < added + SETTLING_ROUNDS),
            learned,
            problem: exported.err().map(|it| it.with_causes()).or(isolation),
        })
    }
}

fn own_state(learned: &LearnedRoutes, drained: bool) -> BgpNode {
    let level = |family: usize| {
        let default_route = if learned.has_default[family] {
            LEVEL_DEFAULT_ROUTE
        } else {
            0
        };
        match (learned.has_router[family], drained) {
            (false, _) => LEVEL_DOWN,
            (true, true) => LEVEL_STANDBY | default_route,
            (true, false) => LEVEL_READY | default_route,
        }
    };
    BgpNode {
        mtu: learned.mtu,
        levels: [0, 1].map(level),
    }
}

fn node_state(level: u8, is_stopped: bool) -> NodeState {
    match level & !LEVEL_DEFAULT_ROUTE {
        LEVEL_READY => NodeState::Ready,
        LEVEL_STANDBY if is_stopped => NodeState::Stopped,
        LEVEL_STANDBY => NodeState::Drained,
        _ => NodeState::Down,
    }
}
