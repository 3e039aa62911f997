//! The failover state of one gateway uplink, updated once per round.

use datapath_common::gateway::{NODES_MAX, Uplink};
use overlay::forwarding::edge::NodeState;

use super::election::{Election, Heartbeat, MISSES, Readiness, Recent};
use super::neighbours::OnLinkMap;
use super::node::GatewayNode;
use super::{UplinkStatus, WantedUplink};
use crate::error::Error;
use crate::sys::netlink::Netlink;

const UNKNOWN: Uplink = Uplink {
    active: 0,
    active_mtu: u16::MAX as u32,
    readiness: 0,
    announces: 0,
    ifindex: 0,
    mac: [0; 6],
    next_hops: [[0; 6]; 2],
    relays: [[0; 6]; NODES_MAX],
    zero: 0,
};

#[derive(Debug)]
pub(super) struct UplinkMonitor {
    id: u64,
    election: Election,
    node: GatewayNode,
    /// Whether any host is heard on the underlay.
    underlay: Recent<()>,
    /// Rounds for which a restarted daemon keeps the installed state.
    hold: u8,
    status: UplinkStatus,
}

impl UplinkMonitor {
    pub(super) fn new(id: u64, installed: Option<Uplink>) -> Self {
        let uplink = installed.unwrap_or(UNKNOWN);
        Self {
            id,
            election: Election {
                active: uplink.active as usize % NODES_MAX,
                ..Election::default()
            },
            node: GatewayNode::default(),
            underlay: Recent::default(),
            hold: installed.map_or(0, |_| MISSES),
            status: UplinkStatus {
                uplink,
                nodes: Vec::new(),
                problem: None,
            },
        }
    }

    /// Records each node's reply, and whether another host has probed this one.
    pub(super) fn observe(&mut self, replies: &[Option<Readiness>], probed: bool) {
        self.underlay
            .update((probed || replies.iter().any(Option::is_some)).then_some(()));
        let heartbeats = self
            .node
            .segment
            .as_ref()
            .map(|it| it.heartbeats(self.id))
            .unwrap_or_default();
        for (position, reply) in replies.iter().enumerate() {
            self.election.nodes[position].update(*reply);
            self.election.heartbeats[position].update(heartbeats.iter().rfind(|it| it.position == position).copied());
        }
    }

    pub(super) async fn decide(&mut self, netlink: &Netlink, wanted: &WantedUplink, drained: bool) -> UplinkStatus {
        if let Some(own) = wanted.own {
            self.election.nodes[own].update(Some(self.node.check(netlink, wanted, drained).await));
            let none_ready = self
                .election
                .nodes
                .iter()
                .all(|it| it.get().is_none_or(|it| it.level == 0));
            self.node
                .probe_hops(wanted, self.status.uplink.announces != 0 || none_ready);
        }
        if self.hold > 0 {
            self.hold -= 1;
            return self.status.clone();
        }
        self.election.choose();
        let (active, nodes) = (self.election.active, &self.election.nodes);
        let status = UplinkStatus {
            uplink: Uplink {
                active: active as u32,
                active_mtu: nodes[active]
                    .get()
                    .filter(|it| it.mtu > 0)
                    .map_or(self.status.uplink.active_mtu, |it| it.mtu.into()),
                ..self.as_node(wanted).unwrap_or(UNKNOWN)
            },
            nodes: nodes
                .iter()
                .take(wanted.nodes.len())
                .map(|it| it.get().map_or(NodeState::Unreachable, Readiness::state).name())
                .collect(),
            problem: self.node.problem.clone(),
        };
        self.node.announce(
            status.uplink.announces != 0 && nodes[active].last.level > 0,
            status != self.status,
        );
        self.status.clone_from(&status);
        status
    }

    pub(super) fn resolve_neighbours(&mut self, map: &OnLinkMap) -> Result<(), Error> {
        self.node.resolve_neighbours(map, self.status.uplink.announces != 0)
    }

    /// Computes the `Uplink` fields that only a gateway node has. Also sends a heartbeat if another node missed a
    /// probe.
    fn as_node(&self, wanted: &WantedUplink) -> Option<Uplink> {
        let (position, segment) = (wanted.own?, self.node.segment.as_ref()?);
        let readiness = self.election.nodes[position].last;
        let own = Heartbeat {
            position,
            level: readiness.level,
            isolated: self.underlay.get().is_none(),
            mac: segment.mac.octets(),
        };
        if wanted
            .nodes
            .iter()
            .zip(&self.election.nodes)
            .any(|(vtep, node)| vtep.is_some() && node.missed())
        {
            segment.send_heartbeat(self.id, own);
        }
        let mut uplink = Uplink {
            readiness: readiness.encode(),
            announces: self.election.announces(own).into(),
            ifindex: segment.ifindex,
            mac: own.mac,
            // A router that stops answering may still forward.
            next_hops: [false, true].map(|v4| {
                self.node
                    .next_hop(wanted, v4)
                    .unwrap_or(self.status.uplink.next_hops[usize::from(v4)])
            }),
            ..UNKNOWN
        };
        self.election
            .cut_off()
            .for_each(|it| uplink.relays[it.position] = it.mac);
        Some(uplink)
    }
}
