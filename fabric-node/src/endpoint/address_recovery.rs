//! Gets new address claims for this host's endpoints that lost their address, because the host that had claimed it was
//! removed from the cluster.
//!
//! In all other cases, addresses are claimed when the endpoint is attached.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures::FutureExt as _;
use overlay::condition::Conditions;
use overlay::forwarding::ConditionReason;
use overlay::name::{DomainName, EndpointName};
use overlay::object::Kind;
use overlay::view::View;
use tokio::time::Instant;

use super::address_claim::{self, PreviousAddresses};
use super::local::LocalEndpoints;
use crate::reconcile::applied::AppliedState;

/// How long to wait before claiming an address for an endpoint that lost its own. Meanwhile the anchors free the
/// addresses of the removed host, so that the endpoint can get the same one again.
const INITIAL_DELAY: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of endpoints for which one scan claims addresses.
const BATCH_MAX: usize = 128;

type EndpointKey = (DomainName, EndpointName);

/// When to claim an address for each local endpoint that lacks one, and which addresses the endpoints had before.
#[derive(Debug, Default)]
pub(crate) struct AddressRecovery {
    /// For each endpoint, the time of the next attempt to claim an address, and whether that attempt is a retry.
    schedule: BTreeMap<EndpointKey, (Instant, bool)>,
    known: BTreeMap<DomainName, KnownAddresses>,
}

/// The last known addresses of a domain's endpoints on this host, so that an endpoint can get a lost address back.
#[derive(Debug, Default)]
struct KnownAddresses {
    /// The endpoints that were on this host when `addresses` was last updated. That happens
    /// only when this list changes.
    endpoints: Vec<EndpointName>,
    /// The addresses to request first if an endpoint needs one. If one is taken by now, the anchors just refuse it.
    addresses: BTreeMap<EndpointName, Vec<IpAddr>>,
}

impl AddressRecovery {
    /// Claims addresses for the local endpoints that lack one and whose next attempt is due. Call this every few
    /// seconds.
    pub(crate) async fn scan(&mut self, local: &LocalEndpoints) {
        let quarantined: BTreeSet<DomainName> = local.quarantine.list().into_iter().map(|(domain, _)| domain).collect();
        let (changed, mut lacking) = {
            let applied = local.context.reconcile.applied();
            let applied = applied.borrow();
            self.known.retain(|domain, _| applied.domains.contains_key(domain));
            (self.changed(&applied), pending_endpoints(&applied))
        };
        for (domain, here) in changed {
            let read = || local.views.endpoints(&domain, &here);
            if !quarantined.contains(&domain)
                && let Ok(Some(view)) = catch_unwind(AssertUnwindSafe(read))
            {
                self.known.entry(domain).or_default().update(here, &view);
            }
        }
        lacking.retain(|(domain, _)| !quarantined.contains(domain));
        for ((domain, endpoint), again) in self.due(lacking, Instant::now()) {
            if !local.membership.is_quorum_reachable() {
                return;
            }
            let had = self.known.get(&domain).and_then(|had| had.addresses.get(&endpoint));
            let before = PreviousAddresses {
                addresses: had.map(Vec::as_slice).unwrap_or_default(),
                wait_for_holder: !again,
                is_exclusive: false,
            };
            let helped =
                AssertUnwindSafe(address_claim::claim_missing(local, &domain, &endpoint, before)).catch_unwind();
            match helped.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%domain, %endpoint, %error, "the endpoint still has no address"),
                Err(_) => tracing::error!(%domain, %endpoint, "the endpoint still has no address: allocation panicked"),
            }
        }
    }

    /// The domains whose endpoints on this host have changed since the last scan, each with its new list of endpoints.
    fn changed(&self, applied: &AppliedState) -> Vec<(DomainName, Vec<EndpointName>)> {
        let known = |domain| self.known.get(domain).map_or(&[][..], |had| &had.endpoints);
        let domains = applied.domains.iter();
        domains
            .filter(|(domain, applied_domain)| !applied_domain.ports.keys().eq(known(domain)))
            .map(|(domain, applied_domain)| (domain.clone(), applied_domain.ports.keys().cloned().collect()))
            .collect()
    }

    /// Schedules attempts to claim addresses for the endpoints in `lacking`, and forgets all other endpoints. Returns
    /// those whose attempt is due now, each with whether it is a retry.
    fn due(&mut self, lacking: Vec<EndpointKey>, now: Instant) -> Vec<(EndpointKey, bool)> {
        let before = std::mem::take(&mut self.schedule);
        let at = |name: &EndpointKey| before.get(name).copied().unwrap_or((now + INITIAL_DELAY, false));
        self.schedule = lacking.into_iter().map(|name| (name.clone(), at(&name))).collect();
        let due = self
            .schedule
            .iter_mut()
            .filter(|(_, (at, _))| *at <= now)
            .take(BATCH_MAX);
        due.map(|(name, state)| {
            let (_, tried) = std::mem::replace(state, (now + RETRY_INTERVAL, true));
            (name.clone(), tried)
        })
        .collect()
    }
}

impl KnownAddresses {
    /// Remembers the claimed addresses of the endpoints in `here`. For an endpoint that now has none, keeps the earlier
    /// ones.
    fn update(&mut self, here: Vec<EndpointName>, view: &View) {
        let mut before = std::mem::take(&mut self.addresses);
        let has = |name: &EndpointName| view.endpoints.get(name).map(|seen| seen.claimed.clone());
        let now = here.iter().filter_map(|name| {
            let has = has(name).filter(|claimed| !claimed.is_empty());
            Some((name.clone(), has.or_else(|| before.remove(name))?))
        });
        self.addresses = now.collect();
        self.endpoints = here;
    }
}

/// The endpoints on this host that are waiting for an address, as shown by their `AddressPending` condition.
fn pending_endpoints(applied: &AppliedState) -> Vec<EndpointKey> {
    let lacks = |conditions: &Conditions, name: &EndpointName| {
        let found = conditions.get(&(Kind::Endpoint, name.to_string()));
        found.is_some_and(|found| {
            found
                .iter()
                .any(|condition| condition.is(ConditionReason::AddressPending))
        })
    };
    let domains = applied.domains.iter();
    domains
        .flat_map(|(domain, applied_domain)| {
            let here = applied_domain
                .ports
                .keys()
                .filter(|name| lacks(&applied_domain.conditions, name));
            here.map(|name| (domain.clone(), name.clone()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE_DUE: [bool; 0] = [];

    #[tokio::test(start_paused = true)]
    async fn missing_address_is_claimed_after_five_seconds_then_once_a_minute() {
        let (mut lacking, start) = (AddressRecovery::default(), Instant::now());
        let web = || vec![("red".parse().expect("a name"), "web".parse().expect("a name"))];
        let mut helped = |seconds: u64, who: Vec<EndpointKey>| {
            let due = lacking.due(who, start + Duration::from_secs(seconds));
            due.into_iter().map(|(_, again)| again).collect::<Vec<_>>()
        };
        assert_eq!(helped(0, web()), NONE_DUE);
        assert_eq!(helped(5, web()), [false]);
        assert_eq!(helped(10, web()), NONE_DUE, "too soon for a retry");
        assert_eq!(helped(65, web()), [true]);
        assert_eq!(helped(70, Vec::new()), NONE_DUE);
        assert_eq!(
            helped(130, web()),
            NONE_DUE,
            "the schedule was reset when the endpoint had an address"
        );
        assert_eq!(helped(135, web()), [false]);
    }
}
