//! Writes the facts that the replication core requests, one batch at a time like the real service.

use super::*;
use crate::replica::{gc, writer};

/// A write requested by the core: republished facts, or a confirmation.
#[derive(Debug)]
pub(super) enum CoreWrite {
    Republish(FactBatch),
    Confirm(Scope, Body),
}

impl World {
    pub(super) fn schedule_core_write(&mut self, node: usize, millis: u64, what: CoreWrite) {
        let life = self.nodes[node].incarnation;
        self.schedule(millis, SimEvent::WriteOwn { node, life, what });
    }

    pub(super) fn core_write(&mut self, node: usize, what: CoreWrite) {
        let again = matches!(what, CoreWrite::Republish(_));
        if self.nodes[node].writing || !(again || self.nodes[node].may_write()) {
            return self.schedule_core_write(node, 20, what);
        }
        let now = self.now;
        let Node {
            host,
            sync,
            store,
            uncommitted: waiting,
            clock,
            skew,
            ..
        } = &mut self.nodes[node];
        let made = match what {
            CoreWrite::Republish(theirs) => writer::reclaim(sync.replica(), host, &theirs).unwrap(),
            CoreWrite::Confirm(scope, body) => {
                let key = gc::key();
                let write = writer::Write { key, body: Some(body) };
                let stamp = clock.tick(now + *skew);
                Some(writer::facts(sync.replica(), host, &scope, vec![write], stamp).unwrap())
            }
        };
        if let Some(made) = made {
            waiting.push(made.change);
            store.commit(&std::mem::take(waiting), Durable::Before).unwrap();
            self.event(node, Event::LocalBatch(made.batch));
        }
    }
}
