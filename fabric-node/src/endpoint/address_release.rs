//! Releases the IP addresses that this host has claimed from the anchors and that no endpoint uses any more.
//!
//! The host withdraws its claim, waits until the domain's hosts have applied the withdrawal, then asks the anchors to
//! free the address. An unreachable host only delays this. It may still map the address to the former endpoint, but no
//! other host exchanges packets with that. Objects that this software version cannot decode keep their addresses.
//!
//! This module also asks the anchors to sign a claim again if it is in use and has too few signatures. The claim then
//! stays valid if one of the anchors that signed it is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use membership::id::{NodeId, Scope};
use membership::record::Digest;
use membership::service::{FactWrite, Mark, WriteError};
use overlay::fact::{AddressClaim, Content as _};
use overlay::name::DomainName;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::address_recovery::AddressRecovery;
use super::address_use::{AddressUse, PublishedClaims};
use super::local::LocalEndpoints;
use super::{address_claim, address_transfer, reinstate, tunnel_claims};
use crate::api::types::Programmed;
use crate::blocking::blocking;
use crate::rpc;
use crate::write_lock::Item;

const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// How long an address must be unused before it is released. An endpoint that is recreated meanwhile gets it back.
const RELEASE_DELAY: Duration = Duration::from_secs(10);
/// How long a block of SNAT ports must be unused before this host releases it. Servers may still hold connections from
/// those ports in TIME-WAIT, and another host would not know which ports to avoid.
const PORT_BLOCK_RELEASE_DELAY: Duration = Duration::from_millis(datapath::TIME_WAIT_LENGTH as u64);
/// How long a release waits for an unreachable host, whose daemon may just be restarting.
const UNREACHABLE_DELAY: Duration = Duration::from_secs(10);
/// Timeout for the hosts to confirm that they have applied the withdrawal of an address claim.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of unused addresses to release in one batch.
const RELEASE_BATCH_MAX: usize = 128;
/// Maximum number of address claims for which one scan asks the anchors for more signatures. Each updated claim must be
/// republished to all hosts.
const WITNESS_BATCH_MAX: usize = 32;
/// One in so many scans verifies the claims of tunnel addresses.
const VERIFY_SCANS: u32 = 12;

/// Identifies an address claim of this host: the domain, and the key under which the anchors granted the address.
type ClaimId = (DomainName, String);

/// For each address claim that is unused, or being released, the time since which it has been.
#[derive(Debug, Default)]
struct IdleClaims(BTreeMap<ClaimId, Instant>);

/// The domains whose scan for unused addresses panicked, each with the hash of its records at the time. Such a domain
/// is skipped until its records change.
#[derive(Debug, Default)]
struct PanickedDomains(BTreeMap<DomainName, Digest>);

impl PanickedDomains {
    /// Runs `scan`, the scan of one domain, and catches a panic. Returns `None` if the scan panics, or if it panicked
    /// before and the hash of the domain's records, `root`, is still the same.
    fn catch_panic<T>(&mut self, domain: &DomainName, root: Digest, scan: impl FnOnce() -> T) -> Option<T> {
        if self.0.get(domain) == Some(&root) {
            return None;
        }
        let result = blocking(|| catch_unwind(AssertUnwindSafe(scan)));
        match &result {
            Ok(_) => drop(self.0.remove(domain)),
            Err(_) => {
                tracing::error!(%domain, "address release panicked; the domain's addresses stay leased until it changes");
                self.0.insert(domain.clone(), root);
            }
        }
        result.ok()
    }
}

/// State that is kept between the periodic scans for unused addresses.
#[derive(Debug, Default)]
struct AddressRelease {
    idle: IdleClaims,
    /// The last address claim that was sent to the anchors for more signatures. The next scan continues after it.
    last_witnessed: Option<ClaimId>,
    panicked: PanickedDomains,
}

/// Periodically releases unused addresses and claims missing ones, for endpoints and tunnels, until `stop` is
/// cancelled.
pub(crate) async fn run(local: Arc<LocalEndpoints>, stop: CancellationToken) {
    let all = async {
        tokio::join!(
            scan(&local),
            free(&local),
            address_transfer::run(&local),
            reinstate::after_restore(&local)
        )
    };
    stop.run_until_cancelled(all).await;
    local.retained.save_or_warn();
}

async fn scan(local: &LocalEndpoints) {
    let published = local.views.domains().into_iter().flat_map(|domain| {
        let keys = PublishedClaims::read(local, &domain).claims.into_keys();
        keys.map(move |key| (Scope::Domain(domain.clone()), key))
    });
    if let Err(error) = local.membership.remember_keys(published.collect()).await {
        tracing::warn!(%error, "cannot record this host's published claims");
    }
    let mut ticks = tokio::time::interval(SCAN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut release, mut lacking) = (AddressRelease::default(), AddressRecovery::default());
    for round in (0..VERIFY_SCANS).cycle() {
        ticks.tick().await;
        lacking.scan(local).await;
        let addresses = async {
            let weak = release.withdraw_unused(local).await?;
            release.renew_witnesses(local, weak).await
        };
        let (addresses, tunnels) = tokio::join!(addresses, tunnel_claims::scan(local, round == 0));
        local.retained.save_or_warn();
        if let Err(error) = addresses.and(tunnels) {
            tracing::warn!(%error, "unused addresses cannot be released yet");
        }
    }
}

async fn free(local: &LocalEndpoints) {
    let mut ticks = tokio::time::interval(SCAN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut release = AddressRelease::default();
    loop {
        ticks.tick().await;
        if let Err(error) = release.free_withdrawn(local).await {
            tracing::warn!(%error, "unused addresses cannot be released yet");
        }
    }
}

impl AddressRelease {
    /// Withdraws the address claims that have been unused for long enough. Returns the claims that are in use but need
    /// signatures from more anchors.
    async fn withdraw_unused(&mut self, local: &LocalEndpoints) -> Result<WeakClaims, WriteError> {
        let (mut unused, mut weak, mut spare) = (BTreeSet::new(), WeakClaims::new(), BTreeSet::new());
        let members = local.membership.members();
        for (domain, keys) in by_domain(local, local.membership.keys_held().await?) {
            let scan = || {
                let inputs = AddressUse::read(local, &domain, &keys);
                let found = inputs.unused(keys);
                let keys = Vec::from_iter(found.iter().map(|(key, _)| key.as_str()));
                let blocks = inputs
                    .view
                    .iter()
                    .flat_map(|view| view.edge.spare_claims(&keys, members.len()));
                spare.extend(blocks.map(|key| (domain.clone(), key.to_owned())));
                (
                    found,
                    inputs.weak_claims(|published| local.membership.lacks_witnesses(&published.claim)),
                )
            };
            let Some((found, weak_claims)) = self.panicked.catch_panic(&domain, root(local, &domain), scan) else {
                continue;
            };
            weak.extend(weak_claims.into_iter().map(|published| (domain.clone(), published)));
            unused.extend(found.into_iter().map(|(key, _)| (domain.clone(), key)));
        }
        let mut due = self.idle.due(unused.iter(), Instant::now());
        due.retain(|held| !spare.contains(held) || self.idle.0[held].elapsed() >= PORT_BLOCK_RELEASE_DELAY);
        // Nothing can be freed without a quorum. Keep the claims, so that this host can reuse the addresses.
        if !local.membership.is_quorum_reachable() {
            return Ok(weak);
        }
        due.truncate(RELEASE_BATCH_MAX);
        for claims in due.chunk_by(|a, b| a.0 == b.0) {
            withdraw(local, &claims[0].0, claims.iter().map(|(_, key)| key.clone()).collect()).await?;
        }
        Ok(weak)
    }

    /// Asks the anchors for more signatures on some of the given address claims, and publishes the updated claims. The
    /// requests time out long before a claim in use could be released, so the two cannot race.
    async fn renew_witnesses(&mut self, local: &LocalEndpoints, mut weak: WeakClaims) -> Result<(), WriteError> {
        // Continue after the claims that the last scan tried, so that an unresponsive anchor cannot starve the others.
        let done = |(domain, published): &(DomainName, AddressClaim)| {
            let held = (domain.clone(), published.claim.key.to_string());
            self.last_witnessed.as_ref().is_some_and(|last| held <= *last)
        };
        let behind = weak.partition_point(done);
        weak.rotate_left(behind);
        weak.truncate(WITNESS_BATCH_MAX);
        let Some((domain, last)) = weak.last() else {
            return Ok(());
        };
        self.last_witnessed = Some((domain.clone(), last.claim.key.to_string()));
        let again = weak.into_iter().map(|(domain, before)| async move {
            let after = AddressClaim {
                claim: local.membership.witness_again(before.claim.clone()).await,
                ..before.clone()
            };
            (after != before).then_some((domain, before, after))
        });
        let mut writes: BTreeMap<DomainName, Vec<FactWrite>> = BTreeMap::new();
        let mut published: BTreeMap<DomainName, PublishedClaims> = BTreeMap::new();
        let again = join_all(again).await;
        let locked = again.into_iter().flatten().filter_map(|(domain, before, after)| {
            let guard = local
                .writes
                .try_lock(Item::Claim(domain.clone(), before.claim.key.to_string()))?;
            Some(((domain, before, after), guard))
        });
        let (again, _guards): (Vec<_>, Vec<_>) = locked.unzip();
        for (domain, before, after) in again {
            // Do not overwrite a claim that this host republished while it was waiting for the anchors.
            let published = published
                .entry(domain.clone())
                .or_insert_with(|| PublishedClaims::read(local, &domain));
            let is_current = published.claims.get(&*before.claim.key) == Some(&before);
            match after.encode() {
                Ok(body) if is_current => writes.entry(domain).or_default().push(FactWrite {
                    key: after.key(),
                    body: Some(body),
                }),
                Ok(_) => {}
                Err(error) => tracing::error!(%domain, %error, "cannot publish an address claim"),
            }
        }
        for (domain, writes) in writes {
            tracing::info!(%domain, addresses = writes.len(), "additional anchors signed address claims");
            local.membership.write_facts(Scope::Domain(domain), writes).await?;
        }
        Ok(())
    }

    /// Asks the anchors to free the addresses that this host has stopped claiming, once the hosts know of that. As
    /// a safeguard, it skips any address for which this host still publishes a claim.
    async fn free_withdrawn(&mut self, local: &LocalEndpoints) -> Result<(), WriteError> {
        let mut withdrawn = by_domain(local, local.membership.keys_being_released().await?);
        let all = withdrawn
            .iter()
            .flat_map(|(domain, keys)| keys.iter().map(|key| (domain.clone(), key.clone())));
        self.idle.due(Vec::from_iter(all).iter(), Instant::now());
        let (mut confirmations, idle) = (Vec::new(), &self.idle.0);
        for (domain, keys) in &mut withdrawn {
            let scan = || (PublishedClaims::read(local, domain), local.context.hosts(domain));
            let Some((published, hosts)) = self.panicked.catch_panic(domain, root(local, domain), scan) else {
                continue;
            };
            keys.retain(|key| !published.may_contain(key));
            confirmations.push(async move {
                let scope = Scope::Domain(domain.clone());
                let asked = confirm_own_facts(local, &scope, &hosts).await;
                let has_waited = |key: &String| idle[&(domain.clone(), key.clone())].elapsed() >= UNREACHABLE_DELAY;
                keys.retain(|key| asked.pending.is_empty() && (asked.unreachable.is_empty() || has_waited(key)));
                Vec::from_iter(keys.iter().map(|key| (scope.clone(), key.clone())))
            });
        }
        let ready = Vec::from_iter(
            join_all(confirmations)
                .await
                .into_iter()
                .flatten()
                .take(RELEASE_BATCH_MAX),
        );
        let freed = ready.iter().map(|(scope, key)| local.membership.free(scope, key));
        join_all(freed).await.into_iter().try_for_each(|freed| freed.map(drop))
    }
}

/// Withdraws those of the claims that are still unused. It skips the addresses and endpoints that an attach has locked.
async fn withdraw(local: &LocalEndpoints, domain: &DomainName, mut keys: Vec<String>) -> Result<(), WriteError> {
    let mut guards = BTreeMap::new();
    let mut try_lock = |item: Item| {
        guards
            .entry(item.clone())
            .or_insert_with(|| local.writes.try_lock(item))
            .is_some()
    };
    keys.retain(|key| try_lock(Item::Claim(domain.clone(), key.clone())));
    let mut published = PublishedClaims::read(local, domain).claims;
    keys.retain(|key| {
        let endpoint = published.get(key).and_then(|claim| claim.endpoint.parse().ok());
        endpoint.is_none_or(|name| try_lock(Item::Facts(domain.clone(), name)))
    });
    let scope = Scope::Domain(domain.clone());
    // Read first: an endpoint may be recreated just after its address was found to be unused.
    local
        .membership
        .read(|replica| published.retain(|_, claim| !address_claim::exists(replica, &scope, &claim.endpoint)));
    let unused = AddressUse::read(local, domain, &keys).unused(keys);
    let now = local.membership.stamp();
    for claim in unused.iter().filter_map(|(key, _)| published.get(key)) {
        if let Ok(name) = claim.endpoint.parse() {
            local.retained.update(domain, name, |entry| {
                entry.deleted = entry.deleted.filter(|_| entry.port.is_some()).or(Some(now));
                entry.addresses.retain(|address| *address != claim.address);
                entry.addresses.insert(0, claim.address);
            });
        }
    }
    local.retained.save_or_warn();
    let facts = unused.iter().filter_map(|(_, fact)| fact.clone());
    let writes = Vec::from_iter(facts.map(|key| FactWrite { key, body: None }));
    if !writes.is_empty() {
        local.membership.write_facts(scope.clone(), writes).await?;
    }
    for (key, _) in unused {
        local.membership.begin_release(&scope, &key).await?;
        tracing::info!(?scope, key, "released: no endpoint has this address");
    }
    Ok(())
}

/// Claims on addresses in use that have so few anchor signatures that removing one anchor could invalidate them.
type WeakClaims = Vec<(DomainName, AddressClaim)>;

/// Groups the keys of address claims by domain. Skips domains that are quarantined for causing a crash, because their
/// records might crash this task too.
fn by_domain(local: &LocalEndpoints, keys: Vec<(Scope, String)>) -> BTreeMap<DomainName, Vec<String>> {
    let quarantined: BTreeSet<DomainName> = local.quarantine.list().into_iter().map(|(domain, _)| domain).collect();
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
    local.views.root(&Scope::Domain(domain.clone()))
}

impl IdleClaims {
    /// Records which address claims are unused now, and returns those that have been unused for at least
    /// [`RELEASE_DELAY`].
    fn due<'a>(&mut self, unused: impl Iterator<Item = &'a ClaimId>, now: Instant) -> Vec<ClaimId> {
        let before = std::mem::take(&mut self.0);
        self.0 = unused
            .map(|held| (held.clone(), before.get(held).copied().unwrap_or(now)))
            .collect();
        let due = self
            .0
            .iter()
            .filter(|(_, since)| now.duration_since(**since) >= RELEASE_DELAY);
        due.map(|(held, _)| held.clone()).collect()
    }
}

/// Asks the hosts whether they have applied all facts that this host published in a domain. For cluster-wide facts
/// (`Scope::System`), having received them is enough.
pub(super) async fn confirm_own_facts(local: &LocalEndpoints, scope: &Scope, hosts: &BTreeSet<NodeId>) -> Programmed {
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
    rpc::confirm(&local.context, mark.as_slice(), hosts, Instant::now() + CONFIRM_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_whose_scan_panicked_is_skipped_until_its_records_change() {
        let (mut crashed, red): (_, DomainName) = (PanickedDomains::default(), "red".parse().expect("a name"));
        let (before, after) = (Digest::of(&[b"poison"]), Digest::of(&[b"mended"]));
        assert_eq!(
            crashed.catch_panic::<()>(&red, before, || panic!("deliberate panic")),
            None
        );
        assert_eq!(crashed.catch_panic(&red, before, || "looked"), None);
        assert_eq!(
            crashed.catch_panic(&"blue".parse().expect("a name"), before, || "looked"),
            Some("looked")
        );
        assert_eq!(crashed.catch_panic(&red, after, || "looked"), Some("looked"));
        assert_eq!(crashed.catch_panic(&red, before, || "looked"), Some("looked"));
    }

    #[tokio::test(start_paused = true)]
    async fn address_is_due_for_release_only_after_staying_unused_for_the_whole_delay() {
        let (mut idle, start) = (IdleClaims::default(), Instant::now());
        let held = |key: &str| ("red".parse().expect("a name"), key.to_owned());
        let (a, b) = (held("a"), held("b"));
        assert_eq!(idle.due([&a].into_iter(), start), []);
        assert_eq!(idle.due([&a, &b].into_iter(), start + SCAN_INTERVAL), []);
        assert_eq!(
            idle.due([&a, &b].into_iter(), start + RELEASE_DELAY),
            std::slice::from_ref(&a)
        );
        assert_eq!(
            idle.due([&b].into_iter(), start + RELEASE_DELAY),
            [],
            "a is in use again"
        );
        assert_eq!(
            idle.due([&a, &b].into_iter(), start + RELEASE_DELAY + SCAN_INTERVAL),
            [b]
        );
        assert_eq!(
            idle.due([&a].into_iter(), start + 2 * RELEASE_DELAY + SCAN_INTERVAL),
            [a]
        );
    }
}
