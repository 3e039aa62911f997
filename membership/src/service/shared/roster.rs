//! The member list with each node's liveness.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::consensus::config_change::{
    Chain, ClusterConfig, ConfigAction, DEFAULT_ANCHORS, DecidedChange, MergeOutcome,
};
use crate::id::{Label, NodeId, Scope};
use crate::pki::Leaf;
use crate::record::node::{CLUSTER_KIND, Cluster, NodeRecord};
use crate::record::{Body, Fact, Key, keyring};
use crate::replica::Replica;
use crate::service::{Liveness, Member};
use crate::store::data_dir::Bootstrap;

/// Encoding version of facts that carry configuration changes.
const CHANGE_BODY_VERSION: u16 = 2;

/// Longer than a daemon takes to restart.
const ABSENT_AFTER: Duration = Duration::from_secs(20);

/// The members of a cluster.
#[derive(Debug)]
pub(crate) struct Roster {
    own: NodeId,
    bootstrap: Bootstrap,
    chain: Chain,
    cluster: Cluster,
    nodes: BTreeMap<NodeId, NodeRecord>,
    liveness: BTreeMap<NodeId, Liveness>,
    /// Whether `liveness` is reliable enough to act on.
    liveness_reliable: bool,
    dead_since: BTreeMap<NodeId, Instant>,
    pub(crate) last_live: BTreeMap<NodeId, Instant>,
}

/// The result of [`Roster::refresh`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Refreshed {
    /// Whether the member list changed.
    pub(crate) members: bool,
    /// The effect on the cluster configuration.
    pub(crate) config: MergeOutcome,
}

impl Roster {
    /// Creates the roster from the bootstrap data, before the replica is read.
    pub(crate) fn new(own: NodeId, bootstrap: Bootstrap, chain: Chain) -> Self {
        Self {
            own,
            nodes: bootstrap.nodes.iter().cloned().collect(),
            bootstrap,
            cluster: chain.current().cluster(),
            chain,
            liveness: BTreeMap::new(),
            liveness_reliable: true,
            dead_since: BTreeMap::new(),
            last_live: BTreeMap::new(),
        }
    }

    /// Switches to the configuration of a recovery. The next refresh updates the members.
    pub(crate) fn replace(&mut self, bootstrap: Bootstrap, chain: Chain) {
        self.cluster = chain.current().cluster();
        (self.bootstrap, self.chain) = (bootstrap, chain);
    }

    /// Updates the configuration and the members from the system scope.
    pub(crate) fn refresh(&mut self, replica: &Replica) -> Refreshed {
        let decrees = self.learn_all(&published_changes(replica));
        let mut nodes: BTreeMap<_, _> = self.bootstrap.nodes.iter().cloned().collect();
        nodes.extend(
            replica
                .facts(&Scope::System)
                .filter_map(|fact| Some((fact.origin, keyring::node_record(fact)?))),
        );
        let removed = self.chain.current().removed();
        // A removed node has no peers.
        let out = removed.contains_key(&self.own);
        nodes.retain(|id, _| *id == self.own || !(out || removed.contains_key(id)));
        let members = nodes != self.nodes;
        self.nodes = nodes;
        Refreshed {
            members,
            config: decrees,
        }
    }

    /// Applies each member's published changes separately, so that one member's invalid changes cannot crowd out valid
    /// ones.
    fn learn_all(&mut self, by_node: &BTreeMap<NodeId, Vec<DecidedChange>>) -> MergeOutcome {
        let mut all = MergeOutcome::default();
        loop {
            let mut changed = false;
            all.missing = None;
            for changes in by_node.values() {
                let taken = self.learn(changes);
                changed |= taken.changed;
                all.forked = all.forked.or(taken.forked);
                all.missing = all.missing.max(taken.missing);
            }
            // Repeat until stable: one member's changes may build on another's.
            if !changed {
                return all;
            }
            all.changed = true;
        }
    }

    /// Verifies and applies configuration changes from any source.
    pub(crate) fn learn(&mut self, changes: &[DecidedChange]) -> MergeOutcome {
        let taken = self.chain.merge(changes);
        if taken.changed {
            self.cluster = self.chain.current().cluster();
        }
        taken
    }

    /// Updates the peers' liveness and its reliability. Returns whether either changed.
    pub(crate) fn set_liveness(&mut self, liveness: BTreeMap<NodeId, Liveness>, certain: bool, now: Instant) -> bool {
        let live = liveness
            .iter()
            .chain(&self.liveness)
            .filter(|(_, state)| **state == Liveness::Live);
        self.last_live.extend(live.map(|(node, _)| (*node, now)));
        let dead = liveness.iter().filter(|(_, it)| **it == Liveness::Dead);
        let since = |node: &NodeId| self.dead_since.get(node).copied().unwrap_or(now);
        self.dead_since = dead.map(|(node, _)| (*node, since(node))).collect();
        let changed = liveness != self.liveness || certain != self.liveness_reliable;
        (self.liveness, self.liveness_reliable) = (liveness, certain);
        // A node that is cut off sees everyone as dead. It would take their claims as soon as it reaches the anchors again.
        let anchors = &self.cluster.anchors;
        let remaining = anchors.nodes.iter().filter(|node| !self.dead_since.contains_key(node));
        if remaining.count() < anchors.majority() {
            self.dead_since.clear();
        }
        changed
    }

    /// The members that have been dead for [`ABSENT_AFTER`], while a quorum of the anchors was not. Empty while liveness is unreliable.
    pub(crate) fn absent(&self, now: Instant) -> BTreeSet<NodeId> {
        let is_long = |since: &Instant| self.liveness_reliable && now.duration_since(*since) >= ABSENT_AFTER;
        let absent = self.dead_since.iter().filter(|(_, since)| is_long(since));
        absent.map(|(node, _)| *node).collect()
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The cluster configuration with the chain of changes that led to it.
    pub(crate) fn chain(&self) -> &Chain {
        &self.chain
    }

    /// The current cluster configuration.
    pub(crate) fn config(&self) -> &ClusterConfig {
        self.chain.current()
    }

    /// Whether this node was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.config().removed().contains_key(&self.own)
    }

    /// The removed nodes other than this one. They are rejected regardless of their certificates.
    pub(crate) fn removed_nodes(&self) -> BTreeSet<NodeId> {
        self.config()
            .removed()
            .keys()
            .copied()
            .filter(|node| *node != self.own)
            .collect()
    }

    /// The IDs of all other members.
    pub(crate) fn others(&self) -> BTreeSet<NodeId> {
        self.nodes.keys().copied().filter(|id| *id != self.own).collect()
    }

    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        self.nodes
            .iter()
            .map(|(id, record)| (*id, record.addresses.clone()))
            .collect()
    }

    /// The record that a member publishes about itself.
    pub(crate) fn record(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    /// All members, sorted by ID. `round_trips` covers the connected ones.
    pub(crate) fn members(&self, round_trips: &BTreeMap<NodeId, Duration>) -> Vec<Member> {
        let member = |(id, record): (&NodeId, &NodeRecord)| Member {
            id: *id,
            record: record.clone(),
            liveness: self.liveness(*id),
            certain: *id == self.own || self.liveness_reliable,
            rtt: round_trips.get(id).copied(),
        };
        self.nodes.iter().map(member).collect()
    }

    pub(crate) fn liveness(&self, id: NodeId) -> Liveness {
        if id == self.own {
            Liveness::Live
        } else {
            self.liveness.get(&id).copied().unwrap_or(Liveness::Suspect)
        }
    }

    /// Finds another member with this name. Dead members keep their names.
    pub(crate) fn other_with_name(&self, name: &Label, node: NodeId) -> Option<NodeId> {
        let clash = |id: NodeId, record: &NodeRecord| id != node && record.name == *name;
        self.nodes
            .iter()
            .find(|(id, record)| clash(**id, record))
            .map(|(id, _)| *id)
    }

    /// Whether anchors are added automatically: there are fewer than by default, and no operator has chosen the list.
    pub(crate) fn lacks_anchors(&self) -> bool {
        let is_drop = |change: &DecidedChange| matches!(change.decree.act, ConfigAction::DropAnchor(_));
        let is_chosen = || self.config().has_chosen_anchors() || self.chain.changes().iter().any(is_drop);
        self.config().wants_more_anchors() || self.config().anchors().len() < DEFAULT_ANCHORS && !is_chosen()
    }

    /// Live members that can become anchors, oldest certificate first.
    pub(crate) fn anchor_candidates(&self) -> Vec<NodeId> {
        let let_in = |record: &NodeRecord| Leaf::parse(&record.certificate).ok().map(|leaf| leaf.not_before);
        let free = self.nodes.iter().filter(|(id, _)| self.config().anchor(**id).is_none());
        let mut free: Vec<_> = free.filter_map(|(id, record)| Some((let_in(record)?, *id))).collect();
        free.retain(|(_, id)| self.liveness(*id) == Liveness::Live);
        free.sort_unstable();
        free.into_iter().map(|(_, id)| id).collect()
    }

    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The bootstrap data for a joining node.
    pub(crate) fn bootstrap(&self) -> Bootstrap {
        let nodes = self.nodes.iter().map(|(id, record)| (*id, record.clone())).collect();
        Bootstrap {
            cluster: self.cluster.clone(),
            nodes,
            decrees: Some(self.chain.to_stored()),
        }
    }
}

/// The configuration changes that each member publishes.
fn published_changes(replica: &Replica) -> BTreeMap<NodeId, Vec<DecidedChange>> {
    let facts = replica.facts(&Scope::System);
    let mut by_node: BTreeMap<NodeId, Vec<DecidedChange>> = BTreeMap::new();
    for fact in facts.filter(|fact| &*fact.key.kind == CLUSTER_KIND) {
        by_node.entry(fact.origin).or_default().extend(decode_change(fact));
    }
    by_node
}

fn decode_change(fact: &Fact) -> Option<DecidedChange> {
    let body = fact.body.as_ref().filter(|body| body.version == CHANGE_BODY_VERSION)?;
    postcard::from_bytes(&body.bytes).ok()
}

/// Encodes a configuration change as a fact.
pub(crate) fn change_fact(decided: &DecidedChange) -> Option<(Key, Body)> {
    let bytes = postcard::to_stdvec(decided).ok()?.into();
    let body = Body {
        version: CHANGE_BODY_VERSION,
        bytes,
    };
    Some((Key::new(CLUSTER_KIND, &decided.decree.version.to_string()), body))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::consensus::config_change::tests::initial_config;
    use crate::consensus::config_change::{Ballot, ConfigChange, SignedAccept};
    use crate::id::ClusterId;
    use crate::record::Digest;
    use crate::record::node::Anchors;
    use crate::record::signed::Signer as _;
    use crate::replica::writer::Write;
    use crate::sim::fixture::Host;

    fn change_write(decided: &DecidedChange, name: &str) -> Write {
        let (key, body) = change_fact(decided).unwrap();
        let key = Key::new(&key.kind, name);
        Write { key, body: Some(body) }
    }

    #[test]
    fn time_cut_off_from_the_anchors_makes_no_member_absent() {
        let [own, anchor, other] = [1, 2, 3].map(Host::new);
        let config = initial_config(&[&anchor]);
        let bootstrap = Bootstrap {
            cluster: config.cluster(),
            nodes: Vec::new(),
            decrees: None,
        };
        let mut roster = Roster::new(own.id(), bootstrap, Chain::new(config));
        let liveness = |of_anchor| BTreeMap::from([(anchor.id(), of_anchor), (other.id(), Liveness::Dead)]);
        let cut_off = crate::wallclock::monotonic();
        roster.set_liveness(liveness(Liveness::Dead), true, cut_off);
        let returned = cut_off + 2 * ABSENT_AFTER;
        assert_eq!(roster.absent(returned), BTreeSet::new());
        roster.set_liveness(liveness(Liveness::Live), true, returned);
        assert_eq!(roster.absent(returned), BTreeSet::new());
        assert_eq!(roster.absent(returned + ABSENT_AFTER), BTreeSet::from([other.id()]));
    }

    /// A member must not be able to hide its own removal by publishing many invalid configuration changes.
    #[test]
    fn flood_of_invalid_changes_does_not_hide_valid_one() {
        let mut hosts = [1, 2, 3].map(Host::new);
        hosts.sort_by_key(Host::id);
        let [attacker, anchor, own] = hosts;
        let keys = BTreeMap::from([(anchor.id(), anchor.public())]);
        let cluster = Cluster {
            id: ClusterId::from_random([1; 16]),
            name: "lab".parse().unwrap(),
            roots: vec![Bytes::from_static(b"root")],
            anchors: Anchors::new(1, vec![anchor.id()]),
        };
        let config = ClusterConfig::initial(&cluster, &keys).unwrap();
        let ballot = Ballot {
            round: 1,
            by: anchor.id(),
        };
        let decided = config.next_change(ConfigAction::AddAnchor(own.public()));
        let to_decided = |decided: ConfigChange| DecidedChange {
            seals: vec![SignedAccept::sign(&anchor, ballot, &decided)],
            decree: decided,
            ballot,
        };
        let mut replica = Replica::default();
        let junk = (0..200u8).map(|n| {
            let previous = Digest([n; 32]);
            change_write(
                &to_decided(ConfigChange {
                    previous,
                    ..decided.clone()
                }),
                &n.to_string(),
            )
        });
        attacker.write_facts(&mut replica, &Scope::System, 1, junk.collect());
        anchor.write_facts(
            &mut replica,
            &Scope::System,
            1,
            vec![change_write(&to_decided(decided.clone()), "2")],
        );
        let bootstrap = Bootstrap {
            cluster,
            nodes: Vec::new(),
            decrees: None,
        };
        let mut roster = Roster::new(own.id(), bootstrap, Chain::new(config));
        assert!(roster.refresh(&replica).config.changed);
        assert_eq!(roster.config().version(), decided.version);
        assert!(!roster.refresh(&replica).config.changed);
    }
}
