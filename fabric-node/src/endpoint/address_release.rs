//! Releases claimed addresses that no endpoint uses.
//!
//! The host withdraws its claim, waits until all members have applied the withdrawal, then asks the anchors to free the
//! address. An absent member blocks this until it returns or is removed, because it may still map the address to the
//! former endpoint. Objects that this version cannot decode keep their addresses.
//!
//! A claim that is in use but has too few acknowledgements is sent to the anchors again, so that it stays valid if one
//! of the acknowledging anchors is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use membership::id::Scope;
use membership::record::{Digest, Fact, Key};
use membership::service::{FactWrite, Liveness, Mark, WriteError};
use overlay::fact::{AddressClaim, Content as _, FactKind};
use overlay::name::{DomainName, EndpointName};
use overlay::object::Kind;
use overlay::view::View;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::rpc;
use super::address_recovery::Lacking;
use super::local::LocalEndpoints;
use super::tunnel_claims;

const LOOK: Duration = Duration::from_secs(5);
/// How long an address must be unused before it is released. An endpoint that is recreated meanwhile gets it back.
const REST: Duration = Duration::from_secs(10);
/// How long a SNAT port block must be unused before it is released. Only this host knows which of the block's ports a
/// server may still hold in TIME-WAIT.
const PORT_BLOCK_REST: Duration = Duration::from_millis(datapath::TIME_WAIT_LENGTH as u64);
/// Timeout for the members to confirm that they have applied a withdrawal.
const CONFIRM_MAX: Duration = Duration::from_secs(10);
/// Limit on claims withdrawn per scan, and on claims freed per scan and domain.
const AT_ONCE: usize = 128;
/// Limit on claims that are sent to the anchors again per scan, because each is republished to all hosts.
const WITNESSED_AT_ONCE: usize = 32;

/// A domain and a claim key.
type Held = (DomainName, String);

/// The time since which each claim has been unused.
#[derive(Debug, Default)]
struct Idle(BTreeMap<Held, Instant>);

/// Domains whose scan panicked, with the digest of their records. They are skipped until the records change.
#[derive(Debug, Default)]
struct Crashed(BTreeMap<DomainName, Digest>);

impl Crashed {
    /// Runs `look` and catches a panic. Returns `None` if it panics, or has panicked on the same records before.
    fn look<T>(&mut self, domain: &DomainName, root: Digest, look: impl FnOnce() -> T) -> Option<T> {
        if self.0.get(domain) == Some(&root) {
            return None;
        }
        let looked = catch_unwind(AssertUnwindSafe(look));
        match &looked {
            Ok(_) => drop(self.0.remove(domain)),
            Err(_) => {
                tracing::error!(%domain, "address release panicked; the domain's addresses stay leased until it changes");
                self.0.insert(domain.clone(), root);
            }
        }
        looked.ok()
    }
}

/// State that is kept between scans.
#[derive(Debug, Default)]
struct Looks {
    idle: Idle,
    /// The last claim that was sent to the anchors for more acknowledgements: a round-robin cursor.
    witnessed: Option<Held>,
    crashed: Crashed,
}

/// Scans periodically until stopped.
pub(crate) async fn run(local: Arc<LocalEndpoints>, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut looks = Looks::default();
    let mut lacking = Lacking::default();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let addresses = async {
            let weak = looks.give_up(&local).await?;
            looks.witness(&local, weak).await?;
            looks.free(&local).await
        };
        let looked = async {
            lacking.look(&local).await;
            let (addresses, tunnels) = tokio::join!(addresses, tunnel_claims::look(&local));
            addresses.and(tunnels)
        };
        tokio::select! {
            () = stop.cancelled() => return,
            looked = looked => if let Err(error) = looked {
                tracing::warn!(%error, "unused addresses cannot be released yet");
            }
        }
    }
}

impl Looks {
    /// Withdraws the claims that have been unused for long enough. Returns the claims in use that too few anchors have
    /// acknowledged.
    async fn give_up(&mut self, local: &LocalEndpoints) -> Result<Weak, WriteError> {
        // The lock ensures that no attach has obtained a claim and not yet published it.
        let _turn = local.writes.lock().await;
        let (mut unused, mut weak, mut spare) = (BTreeMap::new(), Weak::new(), BTreeSet::new());
        let members = local.membership.members();
        for (domain, keys) in by_domain(local, local.membership.keys_held().await?) {
            let look = || {
                let ground = Ground::read(local, &domain);
                let found = ground.unused(keys);
                let keys = Vec::from_iter(found.iter().map(|(key, _)| key.as_str()));
                let blocks = ground
                    .view
                    .iter()
                    .flat_map(|view| view.edge.spare_claims(&keys, members.len()));
                spare.extend(blocks.map(|key| (domain.clone(), key.to_owned())));
                (found, ground.weak(|said| local.membership.lacks_witnesses(&said.claim)))
            };
            let Some((found, not_firm)) = self.crashed.look(&domain, root(local, &domain), look) else {
                continue;
            };
            weak.extend(not_firm.into_iter().map(|said| (domain.clone(), said)));
            unused.extend(found.into_iter().map(|(key, said)| ((domain.clone(), key), said)));
        }
        let mut due = self.idle.due(unused.keys(), Instant::now());
        due.retain(|held| !spare.contains(held) || self.idle.0[held].elapsed() >= PORT_BLOCK_REST);
        // A release cannot finish while a member is offline. Keep the claims, so that this host can reuse them.
        if members.iter().any(|member| member.liveness != Liveness::Live) {
            return Ok(weak);
        }
        for held in due.into_iter().take(AT_ONCE) {
            let said = unused.remove(&held).flatten();
            let (scope, key) = (Scope::Domain(held.0), held.1);
            if let Some(fact) = said {
                let write = FactWrite { key: fact, body: None };
                local.membership.write_facts(scope.clone(), vec![write]).await?;
            }
            local.membership.give_up(&scope, &key).await?;
            tracing::info!(?scope, key, "released: no endpoint has this address");
        }
        Ok(weak)
    }

    /// Asks the anchors for more acknowledgements of a batch of the claims in `weak`, and publishes the results. The
    /// calls cannot race with a withdrawal: a claim must first be unused for [`REST`], which exceeds their timeout.
    async fn witness(&mut self, local: &LocalEndpoints, mut weak: Weak) -> Result<(), WriteError> {
        // Resume after the last scan's batch, so that an unresponsive anchor cannot starve the remaining claims.
        let done = |(domain, said): &(DomainName, AddressClaim)| {
            let held = (domain.clone(), said.claim.key.to_string());
            self.witnessed.as_ref().is_some_and(|last| held <= *last)
        };
        let behind = weak.partition_point(done);
        weak.rotate_left(behind);
        weak.truncate(WITNESSED_AT_ONCE);
        let Some((domain, last)) = weak.last() else {
            return Ok(());
        };
        self.witnessed = Some((domain.clone(), last.claim.key.to_string()));
        let again = weak.into_iter().map(|(domain, before)| async move {
            let after = AddressClaim {
                claim: local.membership.witness_again(before.claim.clone()).await,
                ..before.clone()
            };
            (after != before).then_some((domain, before, after))
        });
        let mut writes: BTreeMap<DomainName, Vec<FactWrite>> = BTreeMap::new();
        let mut said: BTreeMap<DomainName, Said> = BTreeMap::new();
        let again = futures::future::join_all(again).await;
        let _turn = local.writes.lock().await;
        for (domain, before, after) in again.into_iter().flatten() {
            // Do not overwrite a claim that has been republished in the meantime.
            let said = said.entry(domain.clone()).or_insert_with(|| Said::read(local, &domain));
            let stands = said.claims.get(&*before.claim.key) == Some(&before);
            match after.encode() {
                Ok(body) if stands => writes.entry(domain).or_default().push(FactWrite {
                    key: after.key(),
                    body: Some(body),
                }),
                Ok(_) => {}
                Err(error) => tracing::error!(%domain, %error, "cannot publish an address claim"),
            }
        }
        for (domain, writes) in writes {
            tracing::info!(%domain, addresses = writes.len(), "other anchors witness these addresses, too");
            local.membership.write_facts(Scope::Domain(domain), writes).await?;
        }
        Ok(())
    }

    /// Asks the anchors to free the withdrawn claims once every member has applied the withdrawal. A claim that this
    /// host still publishes is never freed, even if the local store marks it as given up.
    async fn free(&mut self, local: &LocalEndpoints) -> Result<(), WriteError> {
        for (domain, mut keys) in by_domain(local, local.membership.keys_given_up().await?) {
            let look = || Said::read(local, &domain);
            let Some(said) = self.crashed.look(&domain, root(local, &domain), look) else {
                continue;
            };
            keys.retain(|key| !said.may_name(key));
            keys.truncate(AT_ONCE);
            let scope = Scope::Domain(domain);
            if keys.is_empty() || !is_obeyed(local, &scope).await {
                continue;
            }
            let freed = keys.iter().map(|key| local.membership.free(&scope, key));
            for freed in futures::future::join_all(freed).await {
                freed?;
            }
        }
        Ok(())
    }
}

/// Claims on used addresses that the removal of an anchor could invalidate.
type Weak = Vec<(DomainName, AddressClaim)>;

/// Groups claim keys by domain. Skips quarantined domains, whose records might crash this task too.
fn by_domain(local: &LocalEndpoints, keys: Vec<(Scope, String)>) -> BTreeMap<DomainName, Vec<String>> {
    let quarantined: BTreeSet<DomainName> = local.quarantine.held().into_iter().map(|(domain, _)| domain).collect();
    let mut by_domain: BTreeMap<DomainName, Vec<String>> = BTreeMap::new();
    for (scope, key) in keys {
        if let Scope::Domain(domain) = scope
            && !quarantined.contains(&domain)
        {
            by_domain.entry(domain).or_default().push(key);
        }
    }
    by_domain
}

fn root(local: &LocalEndpoints, domain: &DomainName) -> Digest {
    local.sight.root(&Scope::Domain(domain.clone()))
}

/// The claims that this host publishes in a domain, by key.
#[derive(Debug, Default)]
struct Said {
    claims: BTreeMap<String, AddressClaim>,
    /// One of the facts cannot be decoded by this version, so it could be about any key.
    is_partly_unreadable: bool,
}

impl Said {
    fn read(local: &LocalEndpoints, domain: &DomainName) -> Self {
        let (here, scope) = (local.membership.id(), Scope::Domain(domain.clone()));
        local
            .membership
            .read(|replica| Self::of(replica.facts_from(&scope, here)))
    }

    fn of<'a>(facts: impl Iterator<Item = &'a Fact>) -> Self {
        let mut all = Self::default();
        for fact in facts.filter(|fact| FactKind::AddressClaim.matches(&fact.key)) {
            match fact.body.as_ref().map(AddressClaim::decode) {
                Some(Ok(said)) => drop(all.claims.insert(said.claim.key.to_string(), said)),
                Some(Err(_)) => all.is_partly_unreadable = true,
                None => {}
            }
        }
        all
    }

    /// Whether this host publishes a claim on the key, or might in an undecodable fact.
    fn may_name(&self, key: &str) -> bool {
        self.is_partly_unreadable || self.claims.contains_key(key)
    }
}

/// The inputs that decide which addresses of a domain are in use. An undecodable record counts as using them.
#[derive(Debug)]
struct Ground {
    said: Said,
    view: Option<View>,
    /// Whether the Domain object exists, even if it cannot be decoded.
    is_there: bool,
}

impl Ground {
    fn read(local: &LocalEndpoints, domain: &DomainName) -> Self {
        let (view, key) = (local.sight.read(domain).view, Kind::Domain.key(domain));
        let is_there = local.membership.read(|replica| {
            let object = replica.intent(&Scope::Domain(domain.clone()), &key);
            object.is_some_and(|versions| versions.shown().body.is_some())
        });
        Self {
            said: Said::read(local, domain),
            view,
            is_there,
        }
    }

    /// The unused keys among `keys`, each with the key of the fact that publishes its claim.
    fn unused(&self, keys: Vec<String>) -> Vec<(String, Option<Key>)> {
        let blocks: BTreeSet<_> = self
            .view
            .iter()
            .flat_map(|view| view.edge.all_blocks())
            .map(|it| it.claim_key())
            .collect();
        let unused = keys.into_iter().filter(|key| !self.uses(key) && !blocks.contains(key));
        unused
            .map(|key| {
                let said = self.said.claims.get(&key).map(AddressClaim::key);
                (key, said)
            })
            .collect()
    }

    /// The published claims whose address is in use, and that too few anchors have acknowledged.
    fn weak(&self, lacks: impl Fn(&AddressClaim) -> bool) -> Vec<AddressClaim> {
        let said = self.said.claims.iter();
        let weak = said.filter(|(key, said)| lacks(said) && self.uses(key));
        weak.map(|(_, said)| said.clone()).collect()
    }

    /// Whether a claim is in use: its endpoint has the address, or a relevant record cannot be decoded. A claim whose
    /// signatures have become invalid also counts while its endpoint has no address in that subnet, because the
    /// endpoint could get this address back.
    fn uses(&self, key: &str) -> bool {
        let Some(said) = self.said.claims.get(key) else {
            return self.said.is_partly_unreadable;
        };
        let Some(view) = &self.view else {
            return self.is_there;
        };
        let is_unreadable = |kind, name: &str| view.unreadable.contains_key(&(kind, name.to_owned()));
        if is_unreadable(Kind::Endpoint, &said.endpoint) || is_unreadable(Kind::Network, &said.network) {
            return true;
        }
        let Ok(endpoint) = said.endpoint.parse::<EndpointName>() else {
            return false;
        };
        let lacks = || {
            let subnets = view.unaddressed(&endpoint);
            subnets
                .into_iter()
                .any(|subnet| IpNet::V4(subnet).contains(&said.address))
        };
        view.endpoints.get(&endpoint).is_some_and(|seen| {
            seen.spec.network.as_str() == &*said.network && (seen.claimed.contains(&said.address) || lacks())
        })
    }
}

impl Idle {
    /// Records the currently unused keys, and returns those that have been unused for long enough.
    fn due<'a>(&mut self, unused: impl Iterator<Item = &'a Held>, now: Instant) -> Vec<Held> {
        let before = std::mem::take(&mut self.0);
        self.0 = unused
            .map(|held| (held.clone(), before.get(held).copied().unwrap_or(now)))
            .collect();
        let due = self.0.iter().filter(|(_, since)| now.duration_since(**since) >= REST);
        due.map(|(held, _)| held.clone()).collect()
    }
}

/// Whether every member has applied all of this host's facts in a domain or, for the system scope, has received them.
pub(crate) async fn is_obeyed(local: &LocalEndpoints, scope: &Scope) -> bool {
    let here = local.membership.id();
    let mark = local.membership.read(|replica| {
        let head = replica.head(scope, here)?;
        Some(Mark::Facts {
            origin: here,
            scope: scope.clone(),
            epoch: head.epoch,
            seq: head.seq,
        })
    });
    let Some(mark) = mark else {
        // This host has never published a fact in the scope.
        return true;
    };
    let members: BTreeSet<_> = local.membership.members().iter().map(|member| member.id).collect();
    let asked = rpc::confirm(&local.context, &[mark], &members, Instant::now() + CONFIRM_MAX)
        .await;
    asked.pending.is_empty() && asked.unreachable.is_empty()
}

#[cfg(test)]
mod tests {
    use membership::claim::Claim;
    use membership::hlc::Stamp;
    use membership::id::NodeId;
    use membership::record::{Body, Dot, Intent, VersionVector};
    use overlay::address::claim_key;
    use overlay::cluster::Cluster;
    use overlay::manifest;

    use super::*;
    use crate::sim::fixture::red;

    /// The claim key of an address in the network `lan`.
    fn key(address: &str) -> String {
        claim_key(&"lan".parse().expect("a name"), address.parse().expect("an address"))
    }

    fn fact(key: &Key, body: Option<Body>) -> Fact {
        Fact {
            origin: NodeId::of_key(&[1; 32]),
            scope: red(),
            epoch: 1,
            seq: 1,
            previous: Digest::default(),
            key: key.clone(),
            stamp: Stamp::default(),
            body,
        }
    }

    fn claim() -> Fact {
        let claim = Claim {
            scope: red(),
            key: key("10.0.0.7").into(),
            holder: NodeId::of_key(&[1; 32]),
            witnesses: Vec::new(),
        };
        let said = AddressClaim {
            network: "lan".to_owned(),
            endpoint: "web".to_owned(),
            address: "10.0.0.7".parse().expect("an address"),
            claim,
        };
        fact(&said.key(), Some(said.encode().expect("within the size limit")))
    }

    /// Builds a domain from these kinds of objects, in which `web` has a claimed address.
    fn ground(objects: &[&str], unreadable: &[&str]) -> Ground {
        ground_if(objects, unreadable, true)
    }

    /// `counts` sets whether the claim passes verification.
    fn ground_if(objects: &[&str], unreadable: &[&str], counts: bool) -> Ground {
        let object = |kind: &&str| {
            let text = match *kind {
                "Domain" => "{kind: Domain, name: red, spec: {}}",
                "Network" => "{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}",
                _ => "{kind: Endpoint, domain: red, name: web, spec: {network: lan}}",
            };
            let object = manifest::parse("test", text)
                .expect("a valid manifest")
                .remove(0)
                .object;
            let mut body = object.spec.encode();
            if unreadable.contains(kind) {
                body.version = u16::MAX;
            }
            let (key, dot) = (
                object.spec.kind().key(&object.name),
                Dot {
                    writer: NodeId::of_key(&[1; 32]),
                    counter: 1,
                },
            );
            let (context, stamp, author) = (VersionVector::default(), Stamp::default(), "alice".into());
            Intent {
                scope: red(),
                key,
                dot,
                context,
                stamp,
                author,
                body: Some(body),
            }
        };
        let (intents, fact): (Vec<_>, _) = (objects.iter().map(object).collect(), claim());
        let domain = "red".parse().expect("a name");
        let cluster = Cluster::default();
        Ground {
            view: View::of(&domain, &intents, [&fact], &cluster, &|_| counts.then_some(1)),
            said: Said::of([&fact].into_iter()),
            is_there: objects.contains(&"Domain"),
        }
    }

    #[test]
    fn undecodable_records_keep_their_addresses() {
        let all = ["Domain", "Network", "Endpoint"];
        assert!(ground(&all, &[]).uses(&key("10.0.0.7")));
        assert!(!ground(&all, &[]).uses(&key("10.0.0.8")), "this address is not claimed");
        for kind in all {
            assert!(ground(&all, &[kind]).uses(&key("10.0.0.7")), "{kind}");
            let others: Vec<_> = all.into_iter().filter(|other| *other != kind).collect();
            assert!(!ground(&others, &[]).uses(&key("10.0.0.7")), "{kind} is deleted");
        }
        let mut later = claim();
        later.body.as_mut().expect("the fact has a body").version = u16::MAX;
        let unreadable = Ground {
            said: Said::of([&later].into_iter()),
            ..ground(&all, &[])
        };
        assert!(unreadable.uses(&key("10.0.0.7")), "a newer version wrote the claim");
        assert!(unreadable.said.may_name(&key("10.0.0.7")));
    }

    #[test]
    fn invalidated_claim_is_in_use_while_endpoint_has_no_address() {
        let all = ["Domain", "Network", "Endpoint"];
        for counts in [true, false] {
            let ground = ground_if(&all, &[], counts);
            assert!(ground.uses(&key("10.0.0.7")), "{counts}");
            assert_eq!(ground.weak(|_| false), []);
            let weak = ground.weak(|_| true);
            assert_eq!(
                weak.iter().map(|said| said.address.to_string()).collect::<Vec<_>>(),
                ["10.0.0.7"]
            );
        }
        assert_eq!(ground_if(&["Domain", "Network"], &[], false).weak(|_| true), []);
    }

    #[test]
    fn previous_address_is_the_first_candidate() {
        let view = ground(&["Domain", "Network", "Endpoint"], &[]).view.expect("a domain");
        let (web, subnet) = ("web".parse().expect("a name"), "10.0.0.0/24".parse().expect("a subnet"));
        // An address in another subnet, the router address, and a usable address.
        let had = ["10.9.0.9", "10.0.0.1", "10.0.0.200"].map(|address| address.parse().expect("an address"));
        let first = view.candidates(&web, subnet, &had).next();
        assert_eq!(first, Some("10.0.0.200".parse().expect("an address")));
        assert_ne!(view.candidates(&web, subnet, &[]).next(), first);
    }

    #[test]
    fn published_claim_is_not_freed() {
        let (there, mut withdrawn) = (claim(), claim());
        withdrawn.body = None;
        assert!(Said::of([&there].into_iter()).may_name(&key("10.0.0.7")));
        assert!(!Said::of([&there].into_iter()).may_name(&key("10.0.0.8")));
        assert!(!Said::of([&withdrawn].into_iter()).may_name(&key("10.0.0.7")));
    }

    #[test]
    fn panicking_domain_is_skipped_until_it_changes() {
        let (mut crashed, red): (_, DomainName) = (Crashed::default(), "red".parse().expect("a name"));
        let (before, after) = (Digest::of(&[b"poison"]), Digest::of(&[b"mended"]));
        assert_eq!(crashed.look::<()>(&red, before, || panic!("deliberate panic")), None);
        assert_eq!(crashed.look(&red, before, || "looked"), None);
        assert_eq!(
            crashed.look(&"blue".parse().expect("a name"), before, || "looked"),
            Some("looked")
        );
        assert_eq!(crashed.look(&red, after, || "looked"), Some("looked"));
        assert_eq!(crashed.look(&red, before, || "looked"), Some("looked"));
    }

    #[tokio::test(start_paused = true)]
    async fn address_is_released_after_the_idle_delay() {
        let (mut idle, start) = (Idle::default(), Instant::now());
        let held = |key: &str| ("red".parse().expect("a name"), key.to_owned());
        let (a, b) = (held("a"), held("b"));
        assert_eq!(idle.due([&a].into_iter(), start), []);
        assert_eq!(idle.due([&a, &b].into_iter(), start + LOOK), []);
        assert_eq!(idle.due([&a, &b].into_iter(), start + REST), std::slice::from_ref(&a));
        assert_eq!(idle.due([&b].into_iter(), start + REST), [], "a is in use again");
        assert_eq!(idle.due([&a, &b].into_iter(), start + REST + LOOK), [b]);
        assert_eq!(idle.due([&a].into_iter(), start + 2 * REST + LOOK), [a]);
    }
}
