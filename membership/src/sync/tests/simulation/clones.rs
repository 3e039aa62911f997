//! Simulates two clones of a node that run at the same time, each connected to some of the peers. The fork must be
//! reported and the peers must keep working. Once one clone stops, all nodes must converge on the peers' writes. The
//! clones' object batches may be partly visible.

use super::seeds::default_profile;
use super::*;
use crate::sim::fixture::{domain, write};
use crate::sim::seeds;

impl World {
    /// Starts a clone of a node. Every second peer connects to the clone instead of the original.
    fn start_clone(&mut self, node: usize) -> usize {
        let host = self.nodes[node].host.clone();
        let mut disk = self.nodes[node].disk.backup();
        let twin = self.nodes.len();
        self.cloned = Some(host.id());
        disk.open();
        self.nodes.push(Node::start(host.clone(), disk, HOUR));
        self.nodes[twin].sync.expect_others();
        self.cut.extend([(node, twin), (twin, node)]);
        self.schedule(0, SimEvent::Tick { node: twin, life: 0 });
        self.schedule(50, SimEvent::Flush { node: twin, life: 0 });
        for other in (0..twin).filter(|other| *other != node) {
            let (here, there) = if other % 2 == 0 { (twin, node) } else { (node, twin) };
            self.cut.extend([(other, there), (there, other)]);
            if here == twin {
                let id = self.nodes[other].id;
                self.event(node, Event::PeerDown(id));
                self.event(other, Event::PeerDown(host.id()));
                self.event(other, Event::PeerUp(host.id()));
                self.event(twin, Event::PeerUp(id));
            }
        }
        twin
    }

    /// Stops the clone `gone` permanently, and reconnects all peers to `node`.
    fn stop_clone(&mut self, gone: usize, node: usize) {
        self.nodes[gone].up = false;
        self.dead.insert(gone);
        self.cut.clear();
        self.forget_lost();
        self.forget_facts_missing_on(node);
        self.clients.iter_mut().for_each(|client| client.forget(gone));
        self.clients.iter_mut().for_each(|client| client.forget(node));
        let id = self.nodes[node].id;
        for other in (0..self.nodes.len()).filter(|other| *other != gone && *other != node) {
            let theirs = self.nodes[other].id;
            self.event(other, Event::PeerDown(id));
            self.event(node, Event::PeerDown(theirs));
            self.event(other, Event::PeerUp(id));
            self.event(node, Event::PeerUp(theirs));
        }
    }
}

#[test]
fn concurrent_clones_are_reported_and_do_not_harm_peers() {
    for seed in seeds(0, 12, 480) {
        let faults = FaultProfile {
            nodes: 5,
            duration: Duration::from_secs(3_600),
            partitions: false,
            crashes: false,
            skewed_and_slow: false,
            ..default_profile(seed)
        };
        let mut world = World::new(seed, faults);
        world.advance(Duration::from_secs(15));
        let node = 4;
        let twin = world.start_clone(node);
        let before = world.acknowledged.len();
        // Each lost frame of a pull delays the alarm by a 10 s timeout.
        let rounds_max = if faults.loss > 0.0 { 20 } else { 4 };
        for round in 1..=rounds_max {
            // There is no fork until both have written, and random writes reach a node only every 12 s on average.
            for clone in [node, twin] {
                let text = format!("{clone} in round {round}");
                world.write_facts(clone, domain("red"), vec![write("a", Some(&text))]);
            }
            world.advance(Duration::from_secs(10));
            if round >= 4 && !world.alarms.is_empty() {
                break;
            }
        }
        let gone = if seed % 2 == 0 { twin } else { node };
        assert!(world.acknowledged.len() > before + 20);
        let is_it = |alarm: &ReplicationAlarm| matches!(alarm, ReplicationAlarm::Forked { origin, .. } if *origin == world.nodes[node].id);
        assert!(!world.alarms.is_empty(), "seed {seed}: no fork was reported");
        assert!(world.alarms.iter().all(is_it), "seed {seed}: {:?}", world.alarms);
        world.stop_clone(gone, if gone == twin { node } else { twin });
        world.faults.duration = world.now;
        world.run();
    }
}
