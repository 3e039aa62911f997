//! Writes the facts that the replication core requests, one batch at a time like the real service.

use super::*;
use crate::replica::{gc, writer};

/// A write requested by the core: republished facts, or a confirmation.
#[derive(Debug)]
pub(super) enum Own {
    Again(FactBatch),
    Seen(Scope, Body),
}

impl World {
    pub(super) fn say_soon(&mut self, node: usize, millis: u64, what: Own) {
        let life = self.nodes[node].life;
        self.after(millis, Happening::Say { node, life, what });
    }

    pub(super) fn say(&mut self, node: usize, what: Own) {
        let again = matches!(what, Own::Again(_));
        if self.nodes[node].writing || !(again || self.nodes[node].may_say()) {
            return self.say_soon(node, 20, what);
        }
        let now = self.now;
        let Node {
            host,
            sync,
            store,
            waiting,
            clock,
            skew,
            ..
        } = &mut self.nodes[node];
        let made = match what {
            Own::Again(theirs) => writer::reclaim(sync.replica(), host, &theirs).unwrap(),
            Own::Seen(scope, body) => {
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
