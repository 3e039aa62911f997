//! Withdraws the attachments of endpoints that left this host.
//!
//! The attachment with the highest counter wins. If it were simply deleted, an older attachment on another host would
//! win again and reconnect the workload there. So it is replaced by a detachment until no older attachment remains.

use std::collections::BTreeSet;

use membership::id::{Label, NodeId, Scope};
use membership::record::{Body, Fact, Key};
use membership::replica::{Replica, hosted};
use membership::service::FactWrite;
use overlay::fact::{Attachment, Content, Detachment, FactKind};
use overlay::name::EndpointName;
use overlay::object::Kind;
use overlay::view::workload::{Learned, Standby};
use overlay::view::{View, precedence};

use crate::retained::Port;

/// One of this host's facts about an endpoint that must be replaced or withdrawn.
#[derive(Debug)]
pub(crate) struct OutdatedFact {
    /// Epoch and sequence number of the published fact.
    pub(crate) version: (u64, u64),
    /// Whether the reason is that the endpoint was deleted.
    deleted: bool,
    pub(crate) write: FactWrite,
}

/// This host's facts in one domain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalFacts<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) scope: &'a Scope,
    pub(crate) here: NodeId,
}

impl LocalFacts<'_> {
    /// The replacement for an attachment with this counter: a detachment if an older attachment would otherwise win,
    /// else nothing.
    pub(crate) fn detachment(&self, key: &Key, counter: u64) -> Option<Body> {
        let mut others = self.replica.facts_with_key(self.scope, key);
        let would_count = others.any(|fact| {
            let attachment = fact.body.as_ref().map(Attachment::decode);
            let is_lower =
                |attachment: Attachment| precedence(attachment.counter, fact.origin) < precedence(counter, self.here);
            attachment.and_then(Result::ok).is_some_and(is_lower)
        });
        let left = would_count.then(|| Detachment { counter }.encode());
        left.and_then(Result::ok)
    }

    /// The write that detaches an endpoint, or `None` if it is not attached here.
    pub(crate) fn detach(&self, key: &Key) -> Option<FactWrite> {
        let attachment = self.replica.fact(self.scope, self.here, key)?.body.as_ref()?;
        if Detachment::decode(attachment).is_ok() {
            return None;
        }
        let attachment = Attachment::decode(attachment).ok();
        Some(FactWrite {
            key: key.clone(),
            body: attachment.and_then(|attachment| self.detachment(key, attachment.counter)),
        })
    }

    /// Finds this host's facts about endpoints that another host won or that were deleted, and detachments that mask no
    /// older attachment any more. An endpoint that is merely unknown is kept, since its object may not have arrived
    /// yet. If the view is partial, `names` lists the endpoints that it covers.
    pub(crate) fn outdated(&self, view: Option<&View>, names: Option<&BTreeSet<EndpointName>>) -> Vec<OutdatedFact> {
        let facts = self.facts_about(names);
        let mine = facts.iter().filter(|fact| {
            matches!(
                FactKind::of(&fact.key),
                Some(FactKind::Attachment | FactKind::Standby | FactKind::Learned)
            )
        });
        let outdated = mine.filter_map(|fact| {
            let body = match fact.key.name.parse::<Label>() {
                Ok(endpoint) => self.replacement(fact, &endpoint, view)?,
                Err(_) => None,
            };
            Some(OutdatedFact {
                version: (fact.epoch, fact.seq),
                deleted: self.is_deleted(&fact.key.name),
                write: FactWrite {
                    key: fact.key.clone(),
                    body,
                },
            })
        });
        outdated.chain(self.overridden_objects(&facts)).collect()
    }

    /// This host's facts, optionally only those that may become outdated with these endpoints.
    fn facts_about(&self, names: Option<&BTreeSet<EndpointName>>) -> Vec<&Fact> {
        let Some(names) = names else {
            return self.replica.facts_from(self.scope, self.here).collect();
        };
        let keys = names.iter().flat_map(|name| {
            [
                Attachment::key(name),
                Standby::key(name),
                Learned::key(name),
                hosted::fact_key(&Kind::Endpoint.key(name)),
            ]
        });
        keys.filter_map(|key| self.replica.fact(self.scope, self.here, &key))
            .collect()
    }

    /// The withdrawals of this host's objects that another write has changed or deleted.
    fn overridden_objects(&self, facts: &[&Fact]) -> impl Iterator<Item = OutdatedFact> {
        let is_overridden = |key: Key| self.replica.is_overridden(self.scope, &key);
        facts
            .iter()
            .filter(move |fact| hosted::object_key(&fact.key).is_some_and(is_overridden))
            .map(|fact| OutdatedFact {
                version: (fact.epoch, fact.seq),
                deleted: false,
                write: FactWrite {
                    key: fact.key.clone(),
                    body: None,
                },
            })
    }

    /// Whether the fact is still outdated, that is, its deleted endpoint has not been recreated.
    pub(crate) fn is_still_outdated(&self, fact: &OutdatedFact) -> bool {
        !fact.deleted || self.is_deleted(&fact.write.key.name)
    }

    /// The endpoint and its port, if the fact is a deleted endpoint's attachment.
    pub(crate) fn deleted_port(&self, fact: &OutdatedFact) -> Option<(Label, Port)> {
        let key = Some(&fact.write.key).filter(|key| fact.deleted && FactKind::Attachment.matches(key))?;
        let published = self.replica.fact(self.scope, self.here, key)?;
        let (name, attachment) = (
            key.name.parse().ok()?,
            Attachment::decode(published.body.as_ref()?).ok()?,
        );
        let hosted = self.replica.hosted(self.scope, &Kind::Endpoint.key(&name));
        Some((
            name,
            Port::new(
                attachment.binding,
                published.stamp,
                hosted.and_then(|object| object.visible().body.clone()),
            ),
        ))
    }

    fn is_deleted(&self, endpoint: &str) -> bool {
        let Ok(endpoint) = endpoint.parse::<Label>() else {
            return false;
        };
        let object = self.replica.intent(self.scope, &Kind::Endpoint.key(&endpoint));
        object.is_some_and(|versions| versions.visible().body.is_none())
    }

    /// The new body for a fact: `None` keeps the fact, and `Some(None)` deletes it.
    fn replacement(&self, fact: &Fact, endpoint: &EndpointName, view: Option<&View>) -> Option<Option<Body>> {
        let body = fact.body.as_ref()?;
        match FactKind::of(&fact.key) {
            Some(FactKind::Standby) => return self.is_deleted(endpoint.as_str()).then_some(None),
            Some(FactKind::Learned) => {
                // A guest that is saved and restored does not ask for its lease again.
                let seen = view.and_then(|view| view.endpoints.get(endpoint));
                let keeps_lease = seen.is_none_or(|seen| seen.attachment.is_none())
                    && !self.is_deleted(endpoint.as_str())
                    && Learned::decode(body).is_ok_and(|learned| learned.lease().is_some());
                return (!keeps_lease && self.detach(&Attachment::key(endpoint)).is_none()).then_some(None);
            }
            _ => {}
        }
        if let Ok(left) = Detachment::decode(body) {
            return self.detachment(&fact.key, left.counter).is_none().then_some(None);
        }
        let attachment = Attachment::decode(body).ok();
        let seen = view.and_then(|view| view.endpoints.get(endpoint));
        let is_beaten = seen.zip(attachment.as_ref()).is_some_and(|(seen, attachment)| {
            let winner = seen.attachment.as_ref().filter(|(host, _)| *host != self.here);
            seen.detached > Some(precedence(attachment.counter, self.here))
                || winner.is_some_and(|(_, winner)| winner.counter >= attachment.counter)
        });
        (self.is_deleted(endpoint.as_str()) || is_beaten).then(|| self.detachment(&fact.key, attachment?.counter))
    }
}

#[cfg(test)]
mod tests {
    use membership::author::{self, Authored, Write};
    use membership::hlc::Stamp;
    use membership::identity::NodeKey;
    use overlay::cluster::Cluster;
    use overlay::fact::Binding;
    use overlay::manifest;

    use super::*;
    use crate::endpoint::moves::{self, Next};
    use crate::sim::fixture::red;

    fn web() -> Key {
        Kind::Endpoint.key(&"web".parse().expect("a valid name"))
    }

    /// A simulated host with its replica.
    struct Host {
        key: NodeKey,
        replica: Replica,
    }

    impl Host {
        /// Two hosts that know domain red with its endpoint web.
        fn two() -> [Self; 2] {
            let keys = [NodeKey::generate(), NodeKey::generate()];
            let objects = "kind: Domain\nname: red\nspec: {}\n---\n\
                 kind: Network\ndomain: red\nname: lan\nspec: {subnets: [10.0.0.0/24], vni: 7}\n---\n\
                 kind: Endpoint\ndomain: red\nname: web\nspec: {network: lan}\n";
            let documents = manifest::parse("test", objects).expect("a valid manifest").into_iter();
            let writes = documents.map(|document| Write {
                key: document.object.key(),
                body: Some(document.object.spec.encode()),
            });
            let empty = Replica::default();
            let made = author::intents(&empty, &keys[0], &red(), "alice", writes.collect(), Stamp::default());
            let made = made.expect("within the size limit");
            keys.map(|key| {
                let mut host = Self {
                    key,
                    replica: Replica::default(),
                };
                host.receive(&made);
                host
            })
        }

        fn local_facts<'a>(&'a self, scope: &'a Scope) -> LocalFacts<'a> {
            LocalFacts {
                replica: &self.replica,
                scope,
                here: self.key.id(),
            }
        }

        fn publish(&mut self, write: FactWrite) -> Authored {
            let FactWrite { key, body } = write;
            let write = Write { key, body };
            let made = author::facts(&self.replica, &self.key, &red(), vec![write], Stamp::default())
                .expect("within the size limit");
            self.receive(&made);
            made
        }

        fn receive(&mut self, made: &Authored) {
            self.replica.merge(&made.batch).expect("no gap");
        }

        /// Writes the endpoint's object. `None` deletes it.
        fn write_object(&mut self, body: Option<Body>) {
            let write = Write { key: web(), body };
            let made = author::intents(&self.replica, &self.key, &red(), "alice", vec![write], Stamp::default());
            self.receive(&made.expect("small"));
        }

        fn view(&self) -> View {
            let domain = "red".parse().expect("a name");
            View::from_replica(&self.replica, &domain, &Cluster::default(), &|_| Some(1)).expect("the domain exists")
        }

        /// The host on which web is attached, according to this replica.
        fn attached_host(&self) -> Option<NodeId> {
            let view = self.view();
            let web = view.endpoints.values().next().expect("the endpoint exists");
            web.attachment.as_ref().map(|(host, _)| *host)
        }

        /// Attaches web to this host.
        fn attach(&mut self) -> Authored {
            let view = self.view();
            let (name, web) = view.endpoints.first_key_value().expect("the endpoint exists");
            let tap = Binding::Interface {
                name: "tap0".to_owned(),
            };
            let next = moves::next(
                web.attachment.as_ref(),
                web.detached.map_or(0, |(counter, _)| counter),
                self.key.id(),
                tap,
                Stamp::default(),
            );
            let Ok(Next::Publish(attachment)) = next else {
                panic!("{next:?}");
            };
            self.publish(FactWrite {
                key: Attachment::key(name),
                body: Some(attachment.encode().expect("within the size limit")),
            })
        }

        fn detach(&mut self) -> Authored {
            let key = Attachment::key(&"web".parse().expect("a name"));
            let write = self.local_facts(&red()).detach(&key).expect("attached on this host");
            self.publish(write)
        }

        /// Replaces this host's outdated facts, and returns the writes.
        fn withdraw_outdated(&mut self) -> Vec<Authored> {
            let outdated = self.local_facts(&red()).outdated(Some(&self.view()), None);
            outdated.into_iter().map(|fact| self.publish(fact.write)).collect()
        }

        fn fact_count(&self) -> usize {
            self.replica.facts(&red()).count()
        }
    }

    #[test]
    fn partitioned_host_does_not_regain_detached_endpoint() {
        let [mut here, mut away] = Host::two();
        here.receive(&away.attach());
        assert_eq!(here.attached_host(), Some(away.key.id()));
        // The other host is partitioned and misses these writes.
        let attached = here.attach();
        let detached = here.detach();
        assert_eq!(
            (here.attached_host(), here.withdraw_outdated().len()),
            (None, 0),
            "the endpoint stays detached"
        );
        assert_eq!(away.attached_host(), Some(away.key.id()));
        // The partition heals.
        away.receive(&attached);
        away.receive(&detached);
        assert_eq!(away.attached_host(), None, "the old attachment has lost");
        let gone = away.withdraw_outdated();
        assert_eq!((gone.len(), away.withdraw_outdated().len()), (1, 0));
        here.receive(&gone[0]);
        // No older attachment remains, so the detachment is withdrawn too.
        assert_eq!(
            (here.withdraw_outdated().len(), here.fact_count(), here.attached_host()),
            (1, 0, None)
        );
    }

    #[test]
    fn recreated_endpoint_keeps_its_attachment() {
        let [mut here, _] = Host::two();
        let made = here
            .replica
            .intent(&red(), &web())
            .expect("the endpoint exists")
            .visible()
            .body
            .clone();
        here.attach();
        here.write_object(None);
        let outdated = here.local_facts(&red()).outdated(Some(&here.view()), None);
        assert!(outdated.len() == 1 && here.local_facts(&red()).is_still_outdated(&outdated[0]));
        here.write_object(made);
        assert!(!here.local_facts(&red()).is_still_outdated(&outdated[0]));
    }

    #[test]
    fn loser_of_concurrent_attach_does_not_regain_detached_endpoint() {
        let mut hosts = Host::two();
        hosts.sort_by_key(|host| host.key.id());
        let [mut winner, mut loser] = hosts;
        let (first, second) = (winner.attach(), loser.attach());
        winner.receive(&second);
        assert_eq!(winner.attached_host(), Some(winner.key.id()));
        let detached = winner.detach();
        assert_eq!(winner.attached_host(), None);
        loser.receive(&first);
        loser.receive(&detached);
        assert_eq!((loser.attached_host(), loser.withdraw_outdated().len()), (None, 1));
    }

    #[test]
    fn reattach_outranks_earlier_detachment() {
        let [mut here, mut away] = Host::two();
        here.receive(&away.attach());
        here.attach();
        here.detach();
        here.attach();
        assert_eq!(here.attached_host(), Some(here.key.id()));
        here.detach();
        assert_eq!(here.attached_host(), None);
    }

    #[test]
    fn detach_without_other_attachments_leaves_no_fact() {
        let [mut here, _] = Host::two();
        here.attach();
        here.detach();
        assert_eq!((here.attached_host(), here.fact_count()), (None, 0));
        assert!(
            here.local_facts(&red())
                .detach(&Attachment::key(&"web".parse().expect("a name")))
                .is_none()
        );
    }
}
