//! Severe random faults: paused nodes, cluster-wide power failures, mass withdrawals of facts, and removed or wiped
//! nodes.

use std::time::Duration;

use rand::Rng;

use super::*;
use crate::sim::fixture::write;

/// More facts than an origin keeps withdrawal markers for.
const MASS_WRITE_FACTS: usize = 80;

impl World {
    pub(super) fn inject_severe_fault(&mut self) {
        let node = self.rng.random_range(0..self.nodes.len());
        match self.rng.random_range(0..12) {
            0..=2 => self.stall(node),
            3 => self.power_failure(),
            4..=7 => self.mass_write_or_withdraw(node),
            8 if self.faults.removes && self.removed.is_none() => self.remove_or_wipe(node),
            _ => self.deliver_removal(node),
        }
        let pause = self.rng.random_range(1_000..4_000);
        self.schedule(pause, SimEvent::SevereFault);
    }

    /// Pauses a node for 5 to 30 s. Its events are delayed until it resumes.
    pub(super) fn stall(&mut self, node: usize) {
        let long = Duration::from_secs(self.rng.random_range(5..=30));
        self.stalled.insert(node, self.now + long);
    }

    /// If the event's node is paused, the time at which it resumes.
    pub(super) fn paused_until(&self, happening: &SimEvent) -> Option<Duration> {
        let node = match happening {
            SimEvent::Arrive { to, .. } => to,
            SimEvent::Tick { node, .. }
            | SimEvent::Written { node, .. }
            | SimEvent::Flush { node, .. }
            | SimEvent::Dial { node, .. }
            | SimEvent::Dialled { from: node, .. }
            | SimEvent::WriteOwn { node, .. } => node,
            SimEvent::RandomAction | SimEvent::SevereFault | SimEvent::PowerOn(_) => return None,
        };
        self.stalled.get(node).copied().filter(|until| *until > self.now)
    }

    /// Cuts power to all nodes. Each restarts within ten seconds.
    pub(super) fn power_failure(&mut self) {
        for node in 0..self.nodes.len() {
            self.crash(node);
            let late = self.rng.random_range(0..10_000);
            self.schedule(late, SimEvent::PowerOn(node));
        }
    }

    pub(super) fn mass_write_or_withdraw(&mut self, node: usize) {
        if !self.nodes[node].may_write() {
            return;
        }
        let text = self.order.to_string();
        let kept = self.rng.random_bool(0.3);
        let names = (0..MASS_WRITE_FACTS).map(|number| format!("many-{number}"));
        let writes = names.map(|name| write(&name, kept.then_some(text.as_str()))).collect();
        let scope = self.some_scope();
        self.write_facts(node, scope, writes);
    }

    /// Removes this node if none has been removed yet. Otherwise applies the removal on it.
    pub(super) fn remove_or_deliver_removal(&mut self, node: usize) {
        if self.removed.is_none() {
            self.remove_or_wipe(node);
        } else {
            self.deliver_removal(node);
        }
    }

    /// Removes a node, which either keeps running or is wiped and rejoins under a new identity. A majority applies the
    /// removal at once.
    fn remove_or_wipe(&mut self, node: usize) {
        if self.nodes.len() < 4 {
            return;
        }
        let wiped = self.rng.random();
        if wiped {
            self.crash(node);
        }
        self.remove(node, wiped);
        let majority = self.nodes.len() / 2 + 1;
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        for other in others.take(majority).collect::<Vec<_>>() {
            self.deliver_removal(other);
        }
        if wiped {
            self.forget_lost();
            let number = u8::try_from(100 + node).unwrap();
            let joined = self.join(number);
            self.deliver_removal(joined);
        }
    }

    /// Adds a new node and returns its index.
    pub(super) fn join(&mut self, number: u8) -> usize {
        let node = self.nodes.len();
        self.nodes
            .push(Node::start(Host::new(number), CrashDisk::default(), HOUR));
        self.publish_node_record(node);
        self.bring_up(node);
        node
    }
}
