//! Moves the claim on an allocated address to the host of its endpoint, so that the workload does not depend on the
//! host on which it first started. `address_release` then drops the former host's claim.
//!
//! The same check settles two claims on one address. They arise if a host was cut off while its claim was taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use membership::claim::ClaimError;
use membership::hlc::Stamp;
use membership::id::{NodeId, Scope};
use membership::record::Fact;
use membership::service::FactWrite;
use overlay::address::claim_key;
use overlay::fact::{AddressClaim, Content as _, FactKind};
use overlay::name::DomainName;
use tokio::time::{Instant, sleep, timeout};

use super::address_claim::fact_key;
use super::local::LocalEndpoints;
use crate::api::types::error::ApiError;
use crate::reconcile::directory::Workload;
use crate::reconcile::views::ViewReader;
use crate::write_lock::Item;

/// The first cluster version in which a claim can be taken over.
const SINCE: u16 = 7;
/// How often all local endpoints are checked. New ones are checked at once.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// How long a node's removal waits for the claims of the workloads that have left it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(8);

/// For each local endpoint's address, the newest claim by another host that the anchors have ruled on.
type Settled = BTreeMap<(u32, IpAddr), Stamp>;

pub(super) async fn run(local: &LocalEndpoints) {
    let (mut applied, directory) = (local.context.reconcile.applied(), &local.context.reconcile.directory);
    let (mut checked, mut scanned, mut settled) = (BTreeSet::new(), Instant::now(), Settled::new());
    loop {
        let workloads = directory.read().workloads.clone();
        if scanned.elapsed() >= SCAN_INTERVAL {
            (checked, scanned) = (BTreeSet::new(), Instant::now());
        }
        settled.retain(|(id, _), _| workloads.contains_key(id));
        let is_possible = local.require_version(SINCE).is_ok() && local.membership.is_quorum_reachable();
        let attached = workloads.values().filter(|it| is_possible && !it.port.options.standby);
        for workload in attached {
            if !checked.insert(workload.id.endpoint) {
                continue;
            }
            for &address in workload.port.addresses.keys().filter(|it| it.is_ipv4()) {
                if let Err(error) = check(local, workload, address, &mut settled).await {
                    tracing::warn!(domain = %workload.domain, %address, %error, "cannot take over an address claim");
                }
            }
        }
        sleep(PAUSE).await;
        let _elapsed = timeout(SCAN_INTERVAL, applied.changed()).await;
    }
}

/// Asks the anchors for an endpoint's address if another host claims it too, and publishes their decision.
async fn check(
    local: &LocalEndpoints,
    workload: &Workload,
    address: IpAddr,
    settled: &mut Settled,
) -> Result<(), ApiError> {
    let (membership, network) = (&local.membership, &workload.port.network);
    let (scope, key) = (Scope::Domain(workload.domain.clone()), fact_key(network, address));
    let _guard = local
        .writes
        .lock(Item::Claim(workload.domain.clone(), claim_key(network, address)))
        .await;
    let facts = membership.read(|replica| Vec::from_iter(replica.facts_with_key(&scope, &key).cloned()));
    let is_for_endpoint = |fact: &&Fact| claimant(fact).is_some_and(|it| it == workload.name.as_str());
    let own = facts
        .iter()
        .filter(is_for_endpoint)
        .find(|it| it.origin == membership.id());
    let others = facts.iter().filter(|it| it.origin != membership.id());
    let mut from = BTreeSet::from_iter(others.clone().filter(is_for_endpoint).map(|it| it.origin));
    let (id, Some(newest)) = ((workload.id.endpoint, address), others.map(|it| it.stamp).max()) else {
        return Ok(());
    };
    if own.map_or(from.is_empty(), |_| settled.get(&id) == Some(&newest)) {
        return Ok(());
    }
    from.extend(membership.absent_members());
    let body = match membership
        .take_over(scope.clone(), &claim_key(network, address), &from)
        .await
    {
        Ok(_) if own.is_some_and(|own| own.stamp > newest) => {
            settled.insert(id, newest);
            return Ok(());
        }
        Ok(claim) => Some(AddressClaim {
            network: network.to_string(),
            endpoint: workload.name.to_string(),
            address,
            claim,
        }),
        Err(ClaimError::Held { .. }) if own.is_some() => None,
        Err(error) => return Err(ApiError::try_again(error.to_string())),
    };
    tracing::info!(%scope, endpoint = %workload.name, %address, held = body.is_some(), "another host claimed this address too");
    let body = body.map(|it| it.encode()).transpose()?;
    membership.write_facts(scope, vec![FactWrite { key, body }]).await?;
    settled.insert(id, newest);
    Ok(())
}

/// The endpoint that an address claim names.
pub(super) fn claimant(fact: &Fact) -> Option<String> {
    Some(AddressClaim::decode(fact.body.as_ref()?).ok()?.endpoint)
}

/// Waits, for a limited time, until no workload on another host depends on a claim or a signature of `node`.
pub(crate) async fn wait_until_independent_of(views: &ViewReader, node: NodeId) {
    let has_facts = |domain: &DomainName| {
        let scope = Scope::Domain(domain.clone());
        views.membership.read(|replica| replica.head(&scope, node).is_some())
    };
    let (mut domains, deadline) = (views.domains(), Instant::now() + REMOVAL_TIMEOUT);
    while views.membership.upgrade().agreed >= SINCE && Instant::now() < deadline {
        domains.retain(|domain| {
            has_facts(domain) && has_dependants(views, domain, node) || is_sole_witness(views, domain, node)
        });
        if domains.is_empty() {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Whether another host's claim has no other signature yet, as just after the second anchor was added.
fn is_sole_witness(views: &ViewReader, domain: &DomainName, node: NodeId) -> bool {
    let anchors = views.membership.cluster().anchors.clone();
    let was_alone = anchors.nodes != [node] && anchors.earlier.iter().any(|list| list.nodes == [node]);
    was_alone
        && views.membership.read(|replica| {
            let scope = Scope::Domain(domain.clone());
            let facts = replica
                .facts(&scope)
                .filter(|fact| fact.origin != node && FactKind::AddressClaim.matches(&fact.key));
            let mut claims = facts.filter_map(|fact| AddressClaim::decode(fact.body.as_ref()?).ok());
            claims.any(|published| published.claim.witnesses.iter().all(|witness| witness.anchor == node))
        })
}

fn has_dependants(views: &ViewReader, domain: &DomainName, node: NodeId) -> bool {
    let (scope, view) = (Scope::Domain(domain.clone()), views.read_endpoints(domain));
    view.iter().flat_map(|it| it.endpoints.values()).any(|endpoint| {
        let Some((host, _)) = endpoint.attachment.as_ref().filter(|(host, _)| *host != node) else {
            return false;
        };
        let mut keys = endpoint.claimed.iter().map(|it| fact_key(&endpoint.spec.network, *it));
        views.membership.read(|replica| {
            keys.any(|key| replica.fact(&scope, node, &key).is_some() && replica.fact(&scope, *host, &key).is_none())
        })
    })
}
