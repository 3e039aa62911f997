//! Sample objects from concurrent writers.

use membership::author::{Authored, Write, intents};
use membership::batch::Batch;
use membership::hlc::Stamp;
use membership::id::Scope;
use membership::identity::NodeKey;
use membership::record::{Intent, Key};
use membership::replica::{Replica, Siblings};
use membership::signed::Signed;
use overlay::manifest;
use overlay::object::Kind;

/// A simulated node with its replica.
pub(crate) struct Writer {
    key: NodeKey,
    pub(crate) replica: Replica,
}

pub(crate) fn red() -> Scope {
    Scope::Domain("red".parse().expect("a label"))
}

/// The key of network `lan`.
pub(crate) fn lan() -> Key {
    Kind::Network.key(&"lan".parse().expect("a label"))
}

impl Writer {
    pub(crate) fn new() -> Self {
        Self {
            key: NodeKey::generate(),
            replica: Replica::default(),
        }
    }

    /// Writes the network `lan` with this subnet, or deletes it if there is none.
    pub(crate) fn write_lan(&mut self, millis: u64, subnet: Option<&str>) -> Signed<Intent> {
        let body = subnet.map(|subnet| {
            let text = format!("{{kind: Network, domain: red, name: lan, spec: {{subnets: [{subnet}], vni: 7}}}}");
            manifest::parse("test", &text)
                .expect("a valid manifest")
                .remove(0)
                .object
                .spec
                .encode()
        });
        let stamp = Stamp { millis, logical: 0 };
        let write = Write { key: lan(), body };
        let made =
            intents(&self.replica, &self.key, &red(), "alice@h1", vec![write], stamp).expect("within the size limit");
        self.merge(&made);
        match made.batch {
            Batch::Intents(batch) => batch.versions()[0].clone(),
            Batch::Facts(_) => unreachable!("intents produce an intent batch"),
        }
    }

    pub(crate) fn merge(&mut self, made: &Authored) {
        self.replica.merge(&made.batch).expect("no gap in objects");
    }

    /// Signs an arbitrary intent as this writer.
    pub(crate) fn sign(&self, mut intent: Intent) -> Signed<Intent> {
        intent.dot.writer = self.key.id();
        Signed::sign(intent, &self.key).expect("within the size limit")
    }

    /// Merges a version from another writer.
    pub(crate) fn receive(&mut self, version: &Signed<Intent>) {
        let batch =
            membership::batch::IntentBatch::new(red(), vec![version.clone()]).expect("the version is in domain red");
        self.replica.merge(&Batch::Intents(batch)).expect("no gap in objects");
    }

    /// This replica's versions of the network `lan`.
    pub(crate) fn lan(&self) -> Siblings {
        self.replica
            .intent(&red(), &lan())
            .expect("the network has been written")
            .clone()
    }
}
