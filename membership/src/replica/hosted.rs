//! *Hosted* objects: objects that belong to one node, such as the endpoints of its containers.
//!
//! A hosted object travels inside a fact of that node. It therefore leaves no tombstone and no history, does not count
//! towards the limit on writers, and disappears with the node. Readers see it like a *shared* object. Any node can
//! override it with a later shared version, and its host then withdraws it.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::facts::OriginFacts;
use super::{Replica, ScopeState, Siblings};
use crate::id::{NodeId, Scope};
use crate::record::signed::{Raw, Signed};
use crate::record::{Body, Intent, Key};

/// The kind of the facts that carry hosted objects. Their names are `KIND/NAME`.
pub const KIND: &str = "Hosted";
/// The first cluster version that has them.
pub const SINCE: u16 = 7;
const BODY_VERSION: u16 = 1;

/// The key of the fact that carries an object.
#[must_use]
pub fn fact_key(object: &Key) -> Key {
    Key::new(KIND, &object.to_string())
}

/// The key of the object that a fact carries, if any.
#[must_use]
pub fn object_key(fact: &Key) -> Option<Key> {
    let (kind, name) = fact.name.split_once('/').filter(|_| &*fact.kind == KIND)?;
    Some(Key::new(kind, name))
}

pub(crate) fn fact_body(version: &Signed<Intent>) -> Body {
    Body {
        version: BODY_VERSION,
        bytes: version.raw().as_bytes().to_vec().into(),
    }
}

/// The object that a node hosts under `key`. The fact's signature covers it.
fn read(facts: &OriginFacts, key: &Key) -> Option<Signed<Intent>> {
    let fact = facts.current.get(&fact_key(key))?.value();
    let body = fact.body.as_ref().filter(|body| body.version == BODY_VERSION)?;
    let version = Signed::<Intent>::decode_unverified(Raw::new(body.bytes.clone()).ok()?).ok()?;
    let intent = version.value();
    (intent.dot.writer == fact.origin && intent.scope == fact.scope && intent.key == *key).then_some(version)
}

impl ScopeState {
    /// Updates the hosted objects after these facts of `origin` have changed.
    pub(super) fn update_hosted<'a>(&mut self, origin: NodeId, facts: impl Iterator<Item = &'a Key>) {
        for key in facts.filter_map(object_key) {
            let mut candidates = Vec::new();
            match self.hosted.remove(&key) {
                // Another node may host an object of the same name.
                Some(before) if before.visible().dot.writer == origin => {
                    candidates.extend(self.facts.values().filter_map(|facts| read(facts, &key)));
                }
                before => {
                    candidates.extend(before.iter().flat_map(Siblings::versions).cloned());
                    candidates.extend(self.facts.get(&origin).and_then(|facts| read(facts, &key)));
                }
            }
            let latest = candidates
                .into_iter()
                .max_by_key(|it| (it.value().stamp, it.value().dot));
            self.changelog.record([&key].into_iter());
            self.hosted
                .extend(Siblings::new(Vec::from_iter(latest)).map(|it| (key, it)));
        }
    }

    /// The shared and hosted objects from `first` on, in the order of their keys.
    pub(super) fn objects_from<'a>(&'a self, first: &Key) -> impl Iterator<Item = (&'a Key, &'a Siblings)> + use<'a> {
        let from = |objects: &'a BTreeMap<Key, Siblings>| objects.range(first.clone()..).peekable();
        let (mut shared, mut hosted) = (from(&self.intents), from(&self.hosted));
        std::iter::from_fn(
            move || match shared.peek().zip(hosted.peek()).map(|(a, b)| a.0.cmp(b.0)) {
                None => shared.next().or_else(|| hosted.next()),
                Some(Ordering::Less) => shared.next(),
                Some(Ordering::Greater) => hosted.next(),
                Some(Ordering::Equal) => {
                    let ((key, shared), (_, hosted)) = shared.next().zip(hosted.next())?;
                    Some((key, later(shared, hosted)))
                }
            },
        )
    }
}

pub(super) fn later<'a>(shared: &'a Siblings, hosted: &'a Siblings) -> &'a Siblings {
    if hosted.visible().stamp > shared.visible().stamp {
        hosted
    } else {
        shared
    }
}

impl Replica {
    /// The hosted version of an object, even if a shared one overrides it.
    #[must_use]
    pub fn hosted(&self, scope: &Scope, key: &Key) -> Option<&Siblings> {
        self.scopes.get(scope)?.hosted.get(key)
    }

    /// Whether a later shared version overrides a hosted object.
    #[must_use]
    pub fn is_overridden(&self, scope: &Scope, key: &Key) -> bool {
        let both = self.shared_intent(scope, key).zip(self.hosted(scope, key));
        both.is_some_and(|(shared, hosted)| later(shared, hosted) == shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::signed::Signer as _;
    use crate::replica::writer::{self, Write};
    use crate::sim::fixture::{Host, domain, stamp, write};

    fn host_object(host: &Host, replica: &mut Replica, millis: u64, object: Write) {
        let fact = writer::hosted(replica, host, &domain("red"), "cni", object, stamp(millis)).unwrap();
        host.write_facts(replica, &domain("red"), millis, vec![fact]);
    }

    fn visible(replica: &Replica) -> Vec<String> {
        let red = domain("red");
        let objects = replica.intents(&red).filter_map(|(key, versions)| {
            assert_eq!(replica.intent(&red, key), Some(versions));
            let text = String::from_utf8_lossy(&versions.visible().body.as_ref()?.bytes).into_owned();
            Some(format!("{}={text}", key.name))
        });
        objects.collect()
    }

    #[test]
    fn later_of_shared_and_hosted_version_is_visible() {
        let (host, admin, red, mut replica) = (Host::new(1), Host::new(2), domain("red"), Replica::default());
        admin.write_intents(
            &mut replica,
            &red,
            1,
            vec![write("a", Some("1")), write("c", Some("1"))],
        );
        let position = replica.changelog_position(&red);
        host_object(&host, &mut replica, 2, write("b", Some("2")));
        assert_eq!(visible(&replica), ["a=1", "b=2", "c=1"]);
        let key = Key::new("K", "b");
        assert!(replica.changed_since(&red, position).unwrap().contains(&key));
        admin.write_intents(&mut replica, &red, 3, vec![write("b", None)]);
        assert_eq!(visible(&replica), ["a=1", "c=1"]);
        assert!(replica.is_overridden(&red, &key));
        host_object(&host, &mut replica, 4, write("b", Some("4")));
        assert_eq!(visible(&replica), ["a=1", "b=4", "c=1"]);
        assert!(!replica.is_overridden(&red, &key));
        replica.forget_facts(&red, host.id());
        assert_eq!(visible(&replica), ["a=1", "c=1"]);
    }

    #[test]
    fn objects_of_300_hosts_leave_no_tombstones_and_no_writers() {
        let (red, mut replica) = (domain("red"), Replica::default());
        for number in 0..300 {
            let (host, name) = (Host::numbered(number), format!("container-{number}"));
            host_object(&host, &mut replica, 1, write(&name, Some("x")));
            if number > 0 {
                host_object(&host, &mut replica, 2, write(&name, None));
            }
        }
        assert_eq!(visible(&replica), ["container-0=x"]);
        assert_eq!((replica.intents(&red).count(), replica.seen(&red).0.len()), (1, 0));
    }
}
