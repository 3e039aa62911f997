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

use membership::id::Scope;
use membership::record::Digest;
use membership::service::{FactWrite, Liveness, Mark, WriteError};
use overlay::fact::{AddressClaim, Content as _};
use overlay::name::DomainName;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::rpc;
use super::address_recovery::Lacking;
use super::address_use::{Ground, Said};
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
    use super::*;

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
