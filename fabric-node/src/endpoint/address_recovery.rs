//! Claims addresses again for local workloads when the host that held the claim is removed.
//!
//! Attaching claims the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures::FutureExt as _;
use overlay::condition::Conditions;
use overlay::name::{DomainName, EndpointName};
use overlay::object::Kind;
use overlay::view::View;
use tokio::time::Instant;

use super::address_claim::{self, Before};
use super::local::LocalEndpoints;
use crate::reconcile::applied::Force;

/// How long one has to lack an address: until then the anchors free what a removed host had, so that it gets the same.
const REST: Duration = Duration::from_secs(5);
/// How long it is let be after a try.
const AGAIN: Duration = Duration::from_secs(60);
/// Most endpoints that are helped in one look: each holds up the other writes of this host for a moment.
const AT_ONCE: usize = 128;

type Name = (DomainName, EndpointName);

/// When whom to help, as far as they lack something still, and what they had.
#[derive(Debug, Default)]
pub(crate) struct Lacking {
    /// And whether it was tried before.
    at: BTreeMap<Name, (Instant, bool)>,
    had: BTreeMap<DomainName, Had>,
}

/// What the endpoints of this host in a domain had claimed for them.
#[derive(Debug, Default)]
struct Had {
    /// The endpoints that were here when the domain was looked at last. That is not done at each change: it reads all of it, and
    /// an address that was another one since is only tried in vain.
    here: Vec<EndpointName>,
    addresses: BTreeMap<EndpointName, Vec<IpAddr>>,
}

impl Lacking {
    /// Helps those whose time has come. To be called every few seconds.
    pub(crate) async fn look(&mut self, local: &LocalEndpoints) {
        let quarantined: BTreeSet<DomainName> = local.quarantine.held().into_iter().map(|(domain, _)| domain).collect();
        let (changed, mut lacking) = {
            let force = local.waiter.reconcile.force();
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
            if !local.membership.is_majority_there() {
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

    /// The domains of which other endpoints are here than before, and those.
    fn changed(&self, force: &Force) -> Vec<(DomainName, Vec<EndpointName>)> {
        let known = |domain| self.had.get(domain).map_or(&[][..], |had| &had.here);
        let domains = force.domains.iter();
        domains
            .filter(|(domain, in_force)| !in_force.ports.keys().eq(known(domain)))
            .map(|(domain, in_force)| (domain.clone(), in_force.ports.keys().cloned().collect()))
            .collect()
    }

    /// Those whose time has come, and whether they were tried before.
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
    /// Takes what they have now; who has nothing keeps what it had.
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

/// Endpoints of this host that are in force without an address that they should have.
fn lacking(force: &Force) -> Vec<Name> {
    let lacks = |conditions: &Conditions, name: &EndpointName| {
        let found = conditions.get(&(Kind::Endpoint, name.to_string()));
        found.is_some_and(|found| found.iter().any(|condition| condition.reason == "AddressPending"))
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
    async fn who_lacks_an_address_is_helped_after_a_while_and_not_too_often() {
        let (mut lacking, start) = (Lacking::default(), Instant::now());
        let web = || vec![("red".parse().expect("a name"), "web".parse().expect("a name"))];
        let mut helped = |seconds: u64, who: Vec<Name>| {
            let due = lacking.due(who, start + Duration::from_secs(seconds));
            due.into_iter().map(|(_, again)| again).collect::<Vec<_>>()
        };
        assert_eq!(helped(0, web()), NOBODY);
        assert_eq!(helped(5, web()), [false]);
        assert_eq!(helped(10, web()), NOBODY, "it was a moment ago");
        assert_eq!(helped(65, web()), [true]);
        assert_eq!(helped(70, Vec::new()), NOBODY);
        assert_eq!(helped(130, web()), NOBODY, "it had one in between");
        assert_eq!(helped(135, web()), [false]);
    }
}
