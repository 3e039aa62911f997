//! Withdraws the attachments of endpoints that left this host.
//!
//! With the later word gone, the earlier one would count again, and so would the workload there.

use std::collections::BTreeSet;

use membership::id::{Label, NodeId, Scope};
use membership::record::{Body, Fact, Key};
use membership::replica::Replica;
use membership::service::FactWrite;
use overlay::fact::{ATTACHMENT_KIND, Attachment, Content, Detachment};
use overlay::name::EndpointName;
use overlay::object::Kind;
use overlay::view::workload::{LEARNED_KIND, STANDBY_KIND};
use overlay::view::{View, precedence};

/// What this host says of an endpoint, and what it should say.
#[derive(Debug)]
pub(crate) struct Outdated {
    /// Epoch and number of what it says.
    pub(crate) said: (u64, u64),
    /// Because the endpoint was deleted.
    deleted: bool,
    pub(crate) write: FactWrite,
}

/// What this host says of one domain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Own<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) scope: &'a Scope,
    pub(crate) here: NodeId,
}

impl Own<'_> {
    /// What to say in place of an attachment with this counter.
    pub(crate) fn left(&self, key: &Key, counter: u64) -> Option<Body> {
        let mut others = self.replica.facts_about(self.scope, key);
        let would_count = others.any(|fact| {
            let said = fact.body.as_ref().map(Attachment::decode);
            let is_lower = |said: Attachment| precedence(said.counter, fact.origin) < precedence(counter, self.here);
            said.and_then(Result::ok).is_some_and(is_lower)
        });
        let left = would_count.then(|| Detachment { counter }.encode());
        left.and_then(Result::ok)
    }

    /// What to say when the endpoint is detached here; none if it is not attached here.
    pub(crate) fn detach(&self, key: &Key) -> Option<FactWrite> {
        let said = self.replica.fact(self.scope, self.here, key)?.body.as_ref()?;
        if Detachment::decode(said).is_ok() {
            return None;
        }
        let said = Attachment::decode(said).ok();
        Some(FactWrite {
            key: key.clone(),
            body: said.and_then(|said| self.left(key, said.counter)),
        })
    }

    /// What this host says of endpoints although another host won them or they were deleted, and of those that it left
    /// although nobody says an earlier word any more. An endpoint that is merely not known (yet) is no reason to let go.
    /// `names` are those that the view has, if it is not of the whole domain.
    pub(crate) fn outdated(&self, view: Option<&View>, names: Option<&BTreeSet<EndpointName>>) -> Vec<Outdated> {
        let facts = self.replica.facts_from(self.scope, self.here);
        let mine = facts.filter(|fact| [ATTACHMENT_KIND, STANDBY_KIND, LEARNED_KIND].contains(&&*fact.key.kind));
        let outdated = mine.filter_map(|fact| {
            let body = match fact.key.name.parse::<Label>() {
                Ok(endpoint) if names.is_some_and(|names| !names.contains(&endpoint)) => return None,
                Ok(endpoint) => self.instead(fact, &endpoint, view)?,
                Err(_) => None,
            };
            Some(Outdated {
                said: (fact.epoch, fact.seq),
                deleted: self.is_deleted(&fact.key.name),
                write: FactWrite {
                    key: fact.key.clone(),
                    body,
                },
            })
        });
        outdated.collect()
    }

    /// Whether the endpoint was not made again.
    pub(crate) fn is_still(&self, word: &Outdated) -> bool {
        !word.deleted || self.is_deleted(&word.write.key.name)
    }

    fn is_deleted(&self, endpoint: &str) -> bool {
        let Ok(endpoint) = endpoint.parse::<Label>() else {
            return false;
        };
        let object = self.replica.intent(self.scope, &Kind::Endpoint.key(&endpoint));
        object.is_some_and(|versions| versions.shown().body.is_none())
    }

    /// What to say in place of a fact; none if it stands.
    fn instead(&self, fact: &Fact, endpoint: &EndpointName, view: Option<&View>) -> Option<Option<Body>> {
        let body = fact.body.as_ref()?;
        match &*fact.key.kind {
            STANDBY_KIND => return self.is_deleted(endpoint.as_str()).then_some(None),
            LEARNED_KIND => return self.detach(&Attachment::key(endpoint)).is_none().then_some(None),
            _ => {}
        }
        if let Ok(left) = Detachment::decode(body) {
            return self.left(&fact.key, left.counter).is_none().then_some(None);
        }
        let said = Attachment::decode(body).ok();
        let seen = view.and_then(|view| view.endpoints.get(endpoint));
        let is_beaten = seen.zip(said.as_ref()).is_some_and(|(seen, said)| {
            let winner = seen.attachment.as_ref().filter(|(host, _)| *host != self.here);
            seen.detached > Some(precedence(said.counter, self.here))
                || winner.is_some_and(|(_, winner)| winner.counter >= said.counter)
        });
        (self.is_deleted(endpoint.as_str()) || is_beaten).then(|| self.left(&fact.key, said?.counter))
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
        Kind::Endpoint.key(&"web".parse().expect("a name"))
    }

    /// A host and what it holds.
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
            let documents = manifest::parse("test", objects).expect("good").into_iter();
            let writes = documents.map(|document| Write {
                key: document.object.key(),
                body: Some(document.object.spec.encode()),
            });
            let empty = Replica::default();
            let made = author::intents(&empty, &keys[0], &red(), "alice", writes.collect(), Stamp::default());
            let made = made.expect("small");
            keys.map(|key| {
                let mut host = Self {
                    key,
                    replica: Replica::default(),
                };
                host.hears(&made);
                host
            })
        }

        fn own<'a>(&'a self, scope: &'a Scope) -> Own<'a> {
            Own {
                replica: &self.replica,
                scope,
                here: self.key.id(),
            }
        }

        fn says(&mut self, write: FactWrite) -> Authored {
            let FactWrite { key, body } = write;
            let write = Write { key, body };
            let made = author::facts(&self.replica, &self.key, &red(), vec![write], Stamp::default()).expect("small");
            self.hears(&made);
            made
        }

        fn hears(&mut self, made: &Authored) {
            self.replica.merge(&made.batch).expect("no gap");
        }

        /// Writes the endpoint's object; nothing deletes it.
        fn writes(&mut self, body: Option<Body>) {
            let write = Write { key: web(), body };
            let made = author::intents(&self.replica, &self.key, &red(), "alice", vec![write], Stamp::default());
            self.hears(&made.expect("small"));
        }

        fn view(&self) -> View {
            let domain = "red".parse().expect("a name");
            View::from_replica(&self.replica, &domain, &Cluster::default(), &|_| Some(1)).expect("there")
        }

        /// Where web is, as this host sees it.
        fn place(&self) -> Option<NodeId> {
            let view = self.view();
            let web = view.endpoints.values().next().expect("there");
            web.attachment.as_ref().map(|(host, _)| *host)
        }

        /// Has web attached here.
        fn attach(&mut self) -> Authored {
            let view = self.view();
            let (name, web) = view.endpoints.first_key_value().expect("there");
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
            let Ok(Next::Say(said)) = next else {
                panic!("{next:?}");
            };
            self.says(FactWrite {
                key: Attachment::key(name),
                body: Some(said.encode().expect("small")),
            })
        }

        fn detach(&mut self) -> Authored {
            let key = Attachment::key(&"web".parse().expect("a name"));
            let write = self.own(&red()).detach(&key).expect("it is here");
            self.says(write)
        }

        /// Says what it has to say instead of what it says; how much that was.
        fn corrects(&mut self) -> Vec<Authored> {
            let outdated = self.own(&red()).outdated(Some(&self.view()), None);
            outdated.into_iter().map(|word| self.says(word.write)).collect()
        }

        fn words(&self) -> usize {
            self.replica.facts(&red()).count()
        }
    }

    #[test]
    fn a_host_that_was_cut_off_does_not_get_a_detached_endpoint_back() {
        let [mut here, mut away] = Host::two();
        here.hears(&away.attach());
        assert_eq!(here.place(), Some(away.key.id()));
        // The other one hears nothing of this.
        let attached = here.attach();
        let detached = here.detach();
        assert_eq!((here.place(), here.corrects().len()), (None, 0), "it stays so");
        assert_eq!(away.place(), Some(away.key.id()));
        // It comes back.
        away.hears(&attached);
        away.hears(&detached);
        assert_eq!(away.place(), None, "its workload is cut off");
        let gone = away.corrects();
        assert_eq!((gone.len(), away.corrects().len()), (1, 0));
        here.hears(&gone[0]);
        // Nobody says an earlier word: nothing is left to be said.
        assert_eq!((here.corrects().len(), here.words(), here.place()), (1, 0, None));
    }

    #[test]
    fn an_endpoint_that_is_made_again_keeps_its_workload() {
        let [mut here, _] = Host::two();
        let made = here.replica.intent(&red(), &web()).expect("there").shown().body.clone();
        here.attach();
        here.writes(None);
        let outdated = here.own(&red()).outdated(Some(&here.view()), None);
        assert!(outdated.len() == 1 && here.own(&red()).is_still(&outdated[0]));
        here.writes(made);
        assert!(!here.own(&red()).is_still(&outdated[0]));
    }

    #[test]
    fn neither_does_one_that_had_attached_it_at_the_same_time() {
        let mut hosts = Host::two();
        hosts.sort_by_key(|host| host.key.id());
        let [mut winner, mut loser] = hosts;
        let (first, second) = (winner.attach(), loser.attach());
        winner.hears(&second);
        assert_eq!(winner.place(), Some(winner.key.id()));
        let detached = winner.detach();
        assert_eq!(winner.place(), None);
        loser.hears(&first);
        loser.hears(&detached);
        assert_eq!((loser.place(), loser.corrects().len()), (None, 1));
    }

    #[test]
    fn an_endpoint_that_was_detached_is_attached_again_above_all_that_was_said() {
        let [mut here, mut away] = Host::two();
        here.hears(&away.attach());
        here.attach();
        here.detach();
        here.attach();
        assert_eq!(here.place(), Some(here.key.id()));
        here.detach();
        assert_eq!(here.place(), None);
    }

    #[test]
    fn who_alone_had_an_endpoint_says_nothing_when_it_is_detached() {
        let [mut here, _] = Host::two();
        here.attach();
        here.detach();
        assert_eq!((here.place(), here.words()), (None, 0));
        assert!(
            here.own(&red())
                .detach(&Attachment::key(&"web".parse().expect("a name")))
                .is_none()
        );
    }
}
