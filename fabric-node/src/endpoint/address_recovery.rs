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

use super::address_claim::{self, Before};
use super::local::LocalEndpoints;
use crate::reconcile::applied::Force;

/// How long to wait before claiming an address for an endpoint that lost its own. Meanwhile the anchors free the
/// addresses of the removed host, so that the endpoint can get the same one again.
const REST: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_secs(60);
/// Maximum number of endpoints for which one scan claims addresses, because each briefly blocks this host's other
/// writes.
const AT_ONCE: usize = 128;

type Name = (DomainName, EndpointName);

/// When to claim an address for each local endpoint that lacks one, and which addresses the endpoints had before.
#[derive(Debug, Default)]
pub(crate) struct Lacking {
    /// For each endpoint, the time of the next attempt to claim an address, and whether that attempt is a retry.
    at: BTreeMap<Name, (Instant, bool)>,
    had: BTreeMap<DomainName, Had>,
}

/// The last known addresses of a domain's endpoints on this host, so that an endpoint can get a lost address back.
#[derive(Debug, Default)]
struct Had {
    /// The endpoints that were on this host when `addresses` was last updated. An update reads the whole domain, so it
    /// happens only when this list changes.
    here: Vec<EndpointName>,
    /// The addresses to request first if an endpoint needs one. If one is taken by now, the anchors just refuse it.
    addresses: BTreeMap<EndpointName, Vec<IpAddr>>,
}

impl Lacking {
    /// Claims addresses for the local endpoints that lack one and whose next attempt is due. Call this every few
    /// seconds.
    pub(crate) async fn look(&mut self, local: &LocalEndpoints) {
        let quarantined: BTreeSet<DomainName> = local.quarantine.held().into_iter().map(|(domain, _)| domain).collect();
        let (changed, mut lacking) = {
            let force = local.context.reconcile.force();
            let force = force.borrow();
            self.had.retain(|domain, _| force.domains.contains_key(domain));
            (self.changed(&force), lacking(&force))
        };
        for (domain, here) in changed {
            let read = || local.sight.read(&domain).view;
            if !quarantined.contains(&domain)
                && let Ok(Some(view)) = catch_unwind(AssertUnwindSafe(read))
            {
                self.had.entry(domain).or_default().remember(here, &view);
            }
        }
        lacking.retain(|(domain, _)| !quarantined.contains(domain));
        for ((domain, endpoint), again) in self.due(lacking, Instant::now()) {
            if !local.membership.is_quorum_reachable() {
                return;
            }
            let had = self.had.get(&domain).and_then(|had| had.addresses.get(&endpoint));
            let before = Before {
                had: had.map(Vec::as_slice).unwrap_or_default(),
                insists: !again,
            };
            let helped = AssertUnwindSafe(address_claim::complete(local, &domain, &endpoint, before)).catch_unwind();
            match helped.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%domain, %endpoint, %error, "the endpoint still has no address"),
                Err(_) => tracing::error!(%domain, %endpoint, "the endpoint still has no address: allocation panicked"),
            }
        }
    }

    /// The domains whose endpoints on this host have changed since the last scan, each with its new list of endpoints.
    fn changed(&self, force: &Force) -> Vec<(DomainName, Vec<EndpointName>)> {
        let known = |domain| self.had.get(domain).map_or(&[][..], |had| &had.here);
        let domains = force.domains.iter();
        domains
            .filter(|(domain, in_force)| !in_force.ports.keys().eq(known(domain)))
            .map(|(domain, in_force)| (domain.clone(), in_force.ports.keys().cloned().collect()))
            .collect()
    }

    /// Schedules attempts to claim addresses for the endpoints in `lacking`, and forgets all other endpoints. Returns
    /// those whose attempt is due now, each with whether it is a retry.
    fn due(&mut self, lacking: Vec<Name>, now: Instant) -> Vec<(Name, bool)> {
        let before = std::mem::take(&mut self.at);
        let at = |name: &Name| before.get(name).copied().unwrap_or((now + REST, false));
        self.at = lacking.into_iter().map(|name| (name.clone(), at(&name))).collect();
        let due = self.at.iter_mut().filter(|(_, (at, _))| *at <= now).take(AT_ONCE);
        due.map(|(name, state)| {
            let (_, tried) = std::mem::replace(state, (now + AGAIN, true));
            (name.clone(), tried)
        })
        .collect()
    }
}

impl Had {
    /// Remembers the claimed addresses of the endpoints in `here`. For an endpoint that now has none, keeps the earlier
    /// ones.
    fn remember(&mut self, here: Vec<EndpointName>, view: &View) {
        let mut before = std::mem::take(&mut self.addresses);
        let has = |name: &EndpointName| view.endpoints.get(name).map(|seen| seen.claimed.clone());
        let now = here.iter().filter_map(|name| {
            let has = has(name).filter(|claimed| !claimed.is_empty());
            Some((name.clone(), has.or_else(|| before.remove(name))?))
        });
        self.addresses = now.collect();
        self.here = here;
    }
}

/// The endpoints on this host that are waiting for an address, as shown by their `AddressPending` condition.
fn lacking(force: &Force) -> Vec<Name> {
    let lacks = |conditions: &Conditions, name: &EndpointName| {
        let found = conditions.get(&(Kind::Endpoint, name.to_string()));
        found.is_some_and(|found| {
            found
                .iter()
                .any(|condition| condition.is(ConditionReason::AddressPending))
        })
    };
    let domains = force.domains.iter();
    domains
        .flat_map(|(domain, in_force)| {
            let here = in_force.ports.keys().filter(|name| lacks(&in_force.conditions, name));
            here.map(|name| (domain.clone(), name.clone()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOBODY: [bool; 0] = [];

    #[tokio::test(start_paused = true)]
    async fn missing_address_is_claimed_after_five_seconds_then_once_a_minute() {
        let (mut lacking, start) = (Lacking::default(), Instant::now());
        let web = || vec![("red".parse().expect("a name"), "web".parse().expect("a name"))];
        let mut helped = |seconds: u64, who: Vec<Name>| {
            let due = lacking.due(who, start + Duration::from_secs(seconds));
            due.into_iter().map(|(_, again)| again).collect::<Vec<_>>()
        };
        assert_eq!(helped(0, web()), NOBODY);
        assert_eq!(helped(5, web()), [false]);
        assert_eq!(helped(10, web()), NOBODY, "too soon for a retry");
        assert_eq!(helped(65, web()), [true]);
        assert_eq!(helped(70, Vec::new()), NOBODY);
        assert_eq!(
            helped(130, web()),
            NOBODY,
            "the schedule was reset when the endpoint had an address"
        );
        assert_eq!(helped(135, web()), [false]);
    }
}
