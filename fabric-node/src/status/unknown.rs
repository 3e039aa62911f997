//! Counts records of later releases, which this node relays but cannot read.

use std::collections::BTreeMap;

use bytes::Bytes;
use membership::collect::SEEN_KIND;
use membership::id::Scope;
use membership::node::{CLUSTER_KIND, NODE_KIND};
use membership::record::{Body, Key};
use membership::replica::{Replica, hosted};
use overlay::fact::FactKind;
use overlay::object::body::BodyError;
use overlay::object::{Kind, Spec};

use crate::api::types::Alarm;

/// The kinds of the records of `cluster::users`.
pub(crate) const USER: &str = "User";
pub(crate) const REVOKED: &str = "Revoked";

/// Limits on the kinds that are counted separately, and on those named in the alarm.
const KINDS_MAX: usize = 64;
const NAMED_MAX: usize = 8;
/// The label for kinds beyond those limits.
const OTHERS: &str = "others";
/// Length limit of a kind's name, in characters.
const NAME_MAX: usize = 40;

/// The number of unreadable records of each kind.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct UnknownRecords(BTreeMap<String, usize>);

impl UnknownRecords {
    /// Scans all records of the replica.
    pub(crate) fn scan(replica: &Replica) -> Self {
        let mut found = Self::default();
        for scope in replica.scopes() {
            for fact in replica.facts(scope) {
                if !is_known_fact(scope, &fact.key) {
                    found.add(&fact.key.kind);
                }
            }
            for (key, held) in replica
                .intents(scope)
                .filter(|(key, _)| ![USER, REVOKED].contains(&&*key.kind))
            {
                if !held.all().all(|version| is_readable(key, version.body.as_ref())) {
                    found.add(&key.kind);
                }
            }
        }
        found
    }

    fn add(&mut self, kind: &str) {
        let plain: String = kind.chars().filter(|c| !c.is_control()).take(NAME_MAX).collect();
        let is_room = self.0.len() < KINDS_MAX || self.0.contains_key(&plain);
        *self
            .0
            .entry(if is_room { plain } else { OTHERS.to_owned() })
            .or_default() += 1;
    }

    /// The total over all kinds.
    pub(crate) fn count(&self) -> u64 {
        self.0.values().map(|count| *count as u64).sum()
    }

    /// The `unknown-kinds` alarm, if there are any such records.
    pub(crate) fn alarm(&self) -> Option<Alarm> {
        if self.0.is_empty() {
            return None;
        }
        let named = self.0.iter().take(NAMED_MAX);
        let mut named: Vec<String> = named.map(|(kind, count)| format!("{count} {kind}")).collect();
        if self.0.len() > NAMED_MAX {
            named.push(OTHERS.to_owned());
        }
        Some(Alarm {
            name: "unknown-kinds".to_owned(),
            message: format!(
                "records of a later release are stored and replicated unchanged, but have no effect on this node: \
                 {}; upgrade it",
                named.join(", ")
            ),
        })
    }
}

fn is_known_fact(scope: &Scope, key: &Key) -> bool {
    let of_membership: &[&str] = match scope {
        Scope::System => &[CLUSTER_KIND, NODE_KIND, SEEN_KIND],
        Scope::Domain(_) => &[SEEN_KIND, hosted::KIND],
    };
    of_membership.contains(&&*key.kind) || FactKind::of(key).is_some_and(|kind| kind.belongs_in(scope))
}

/// Whether this release knows an object's kind and body version. A deletion needs only a known kind.
fn is_readable(key: &Key, body: Option<&Body>) -> bool {
    let Some((kind, _)) = Kind::of_key(key) else {
        return false;
    };
    body.is_none_or(|body| {
        // Decode an empty body: that checks the version without parsing the content.
        let form = Body {
            version: body.version,
            bytes: Bytes::new(),
        };
        !matches!(Spec::decode(kind, &form), Err(BodyError::Version(_)))
    })
}

#[cfg(test)]
mod tests {
    use membership::author::{self, Write};
    use membership::hlc::Stamp;
    use membership::identity::NodeKey;

    use super::*;

    fn write(kind: &str, name: &str, version: u16) -> Write {
        let bytes = Bytes::from_static(b"of a later release");
        Write {
            key: Key::new(kind, name),
            body: Some(Body { version, bytes }),
        }
    }

    #[test]
    fn only_unknown_kinds_and_versions_are_reported() {
        let (mut replica, key) = (Replica::default(), NodeKey::generate());
        let (red, stamp) = (
            Scope::Domain("red".parse().expect("a name")),
            Stamp { millis: 1, logical: 0 },
        );
        let facts = vec![
            write(FactKind::Attachment.name(), "a", 1),
            write("Mirror\n", "m", 1),
            write(SEEN_KIND, "seen", 1),
        ];
        let objects = vec![
            write("Network", "lan", 1),
            write("Network", "next", 900),
            write("LoadBalancer", "lb", 1),
            write("LoadBalancer", "lb2", 1),
        ];
        replica.add_key(&key.public());
        for made in [
            author::facts(&replica, &key, &red, facts, stamp).expect("made").batch,
            author::intents(&replica, &key, &red, "test", objects, stamp)
                .expect("made")
                .batch,
        ] {
            replica.merge(&made).expect("merged");
        }
        let unknown = UnknownRecords::scan(&replica);
        assert_eq!(unknown.count(), 4);
        let alarm = unknown.alarm().expect("an alarm");
        assert_eq!(alarm.name, "unknown-kinds");
        assert!(
            alarm
                .message
                .contains(": 2 LoadBalancer, 1 Mirror, 1 Network; upgrade it"),
            "{}",
            alarm.message
        );
        assert_eq!(UnknownRecords::scan(&Replica::default()).alarm(), None);
    }

    #[test]
    fn alarm_length_is_bounded() {
        let mut unknown = UnknownRecords::default();
        for n in 0..1_000 {
            unknown.add(&format!("{n} {}", "x".repeat(100)));
        }
        unknown.add(&"x".repeat(10_000));
        assert_eq!((unknown.0.len(), unknown.count()), (KINDS_MAX + 1, 1_001));
        let message = unknown.alarm().expect("an alarm").message;
        assert!(message.contains("others") && message.len() < 600, "{message}");
    }
}
