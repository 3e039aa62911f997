//! Allocates IPv4 addresses for endpoints. The host *claims* an address, and holds it once a quorum of anchors agrees.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use membership::claim::ClaimError;
use membership::id::{Label, NodeId, Scope};
use membership::record::Key;
use membership::replica::Replica;
use membership::service::FactWrite;
use overlay::address::claim_key;
use overlay::compile::incremental::Selection;
use overlay::fact::{AddressClaim, Content as _, FactKind};
use overlay::object::Kind;
use overlay::view::View;
use tokio::time::Instant;

use super::address_transfer::claimant;
use super::local::LocalEndpoints;
use crate::api::types::error::{ApiError, Code};
use crate::display::node_names;
use crate::write_lock::{Guard, Item};

/// How long an attach that needs a new address waits for a quorum of anchors to become reachable.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);

const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a recreated endpoint waits for its former address, which cannot be claimed while it is being released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for an endpoint that takes no other address. A release waits for a failed host until it counts as unreachable.
const EXCLUSIVE_RELEASE_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of candidate addresses to try in one subnet before failing.
const CANDIDATES_MAX: usize = 64;

/// How often an endpoint may lose a claimed address to a concurrent write.
const ATTEMPTS_MAX: usize = 3;

/// Waits until a quorum of anchors is reachable, if the endpoint needs a new address. Claiming one from unreachable
/// anchors would be slow.
pub(super) async fn wait_for_quorum(local: &LocalEndpoints, view: &View, name: &Label) -> Result<(), ApiError> {
    let given_up = Instant::now() + QUORUM_TIMEOUT;
    let needs_anchors = |subnet: &Ipv4Net| {
        !reusable(local, view, name)
            .iter()
            .any(|address| IpNet::V4(*subnet).contains(address))
    };
    while !local.membership.is_quorum_reachable() && view.subnets_without_address(name).iter().any(needs_anchors) {
        if Instant::now() >= given_up {
            let message = format!(
                "{}/{name} needs an address allocated by a majority of the anchors, but too few can be reached \
                 (`fabricctl anchor list`); try again, or give it one in spec.addresses",
                view.domain
            );
            return Err(ApiError::try_again(message));
        }
        tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
    }
    Ok(())
}

/// The addresses that an endpoint has lost, and how hard to try to get the same ones again.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PreviousAddresses<'a> {
    /// The endpoint's previous addresses, which are tried before any other.
    pub(crate) addresses: &'a [IpAddr],
    /// Whether to fail and retry later if another host has reserved one of the previous addresses for this endpoint.
    /// Otherwise the endpoint gets a new address.
    pub(crate) wait_for_holder: bool,
    /// Whether the endpoint rather goes without an address than getting another.
    pub(crate) is_exclusive: bool,
}

/// Claims any missing addresses of an endpoint that is attached on this host.
pub(crate) async fn claim_missing(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    before: PreviousAddresses<'_>,
) -> Result<(), ApiError> {
    let _guard = local.writes.lock_facts(domain, name).await;
    let here = local.membership.id();
    let Some(view) = local.views.endpoint(domain, name) else {
        return Ok(());
    };
    let attachment = view
        .endpoints
        .get(name)
        .and_then(|endpoint| endpoint.attachment.as_ref());
    if attachment.is_none_or(|(host, _)| *host != here) {
        return Ok(());
    }
    let (writes, _claims) = claim_addresses(local, &view, name, before).await?;
    if !writes.is_empty() {
        local
            .membership
            .write_facts(Scope::Domain(domain.clone()), writes)
            .await?;
        tracing::info!(%domain, endpoint = %name, "claimed a missing address");
    }
    Ok(())
}

/// Claims those of an endpoint's former addresses that it lacks and that are free, wherever it is attached. Returns all
/// former addresses.
pub(super) async fn claim_former(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
) -> Result<Vec<IpAddr>, ApiError> {
    let _guard = local.writes.lock_facts(domain, name).await;
    // Read under the lock, because a withdrawal that began before the endpoint was recreated adds to them.
    let addresses = local.retained.addresses(domain, name);
    let Some(view) = local.views.endpoint(domain, name) else {
        return Ok(addresses);
    };
    let before = PreviousAddresses {
        addresses: &addresses,
        wait_for_holder: false,
        is_exclusive: true,
    };
    let (writes, _claims) = claim_addresses(local, &view, name, before).await?;
    if !writes.is_empty() {
        local
            .membership
            .write_facts(Scope::Domain(domain.clone()), writes)
            .await?;
    }
    Ok(addresses)
}

/// Claims an address from the anchors in each subnet in which the endpoint has none. Returns the facts to publish, and the
/// locks that keep this host's other endpoints from the addresses until then.
pub(super) async fn claim_addresses(
    local: &LocalEndpoints,
    view: &View,
    name: &Label,
    before: PreviousAddresses<'_>,
) -> Result<(Vec<FactWrite>, Vec<Guard>), ApiError> {
    for _ in 0..ATTEMPTS_MAX {
        let (mut writes, mut guards, mut claimed) = (Vec::new(), Vec::new(), Vec::new());
        for subnet in view.subnets_without_address(name) {
            let (claim, guard) = match claim_in_subnet(local, view, name, subnet, before).await {
                Err(error) if before.is_exclusive && error.code == Code::Refused => continue,
                result => result?,
            };
            guards.push(guard);
            claimed.push((subnet, claim.address));
            writes.push(FactWrite {
                key: claim.key(),
                body: Some(claim.encode()?),
            });
        }
        if !claimed
            .into_iter()
            .any(|(subnet, address)| is_used(local, view, name, subnet, address))
        {
            return Ok((writes, guards));
        }
    }
    let message = format!("{}/{name}: other objects took the addresses chosen for it", view.domain);
    Err(ApiError::try_again(message))
}

/// Whether an object that was written while the anchors answered uses the address.
fn is_used(local: &LocalEndpoints, view: &View, name: &Label, subnet: Ipv4Net, address: IpAddr) -> bool {
    let selection = Selection {
        endpoints: std::slice::from_ref(name),
        allocates_in: Some(&view.endpoints[name].spec.network),
    };
    let is_used = local.views.with_excerpt(&view.domain, selection, |excerpt| {
        let best = excerpt.candidates(name, subnet, &[address]).next();
        excerpt.view.subnets_without_address(name).contains(&subnet) && best.map(IpAddr::V4) != Some(address)
    });
    is_used.unwrap_or(false)
}

/// The addresses to try, the best first. There are enough for concurrent attaches to skip each other's.
fn candidates(local: &LocalEndpoints, view: &View, name: &Label, subnet: Ipv4Net, previous: &[IpAddr]) -> Vec<IpAddr> {
    let network = &view.endpoints[name].spec.network;
    let preferred = &[previous, &reusable(local, view, name)].concat();
    let selection = Selection {
        endpoints: std::slice::from_ref(name),
        allocates_in: Some(network),
    };
    let found = local.views.with_excerpt(&view.domain, selection, |excerpt| {
        let free = || excerpt.candidates(name, subnet, preferred).map(IpAddr::V4);
        // Other hosts' claims for deleted endpoints come last: a host that is merely cut off may still reuse them.
        let is_foreign =
            |address: &IpAddr| !preferred.contains(address) && is_published_elsewhere(local, view, network, *address);
        let all = free()
            .filter(|address| !is_foreign(address))
            .chain(free().filter(is_foreign));
        all.take(4 * CANDIDATES_MAX).collect()
    });
    found.unwrap_or_default()
}

/// The addresses that a container's endpoint may reuse: those that this host still holds for deleted endpoints. Releasing
/// one takes 20 s or more, so without reuse, container churn would exhaust the subnet.
fn reusable(local: &LocalEndpoints, view: &View, name: &Label) -> Vec<IpAddr> {
    let (spec, scope) = (&view.endpoints[name].spec, Scope::Domain(view.domain.clone()));
    if spec.container.is_none() {
        return Vec::new();
    }
    let claims = claims_of(local, local.membership.id(), &scope).into_iter();
    local.membership.read(|replica| {
        let unused =
            claims.filter(|claim| claim.network == spec.network.as_str() && !exists(replica, &scope, &claim.endpoint));
        unused.map(|claim| claim.address).collect()
    })
}

pub(super) fn exists(replica: &Replica, scope: &Scope, endpoint: &str) -> bool {
    let object = replica.intent(scope, &Key::new(Kind::Endpoint.as_str(), endpoint));
    object.is_some_and(|versions| versions.visible().body.is_some())
}

async fn claim_in_subnet(
    local: &LocalEndpoints,
    view: &View,
    name: &Label,
    subnet: Ipv4Net,
    before: PreviousAddresses<'_>,
) -> Result<(AddressClaim, Guard), ApiError> {
    let (domain, network) = (&view.domain, &view.endpoints[name].spec.network);
    let (scope, absent) = (Scope::Domain(domain.clone()), local.membership.absent_members());
    // The anchors tell only hosts apart, so this host must keep its own endpoints apart.
    let reserve = |address: IpAddr| {
        let guard = local
            .writes
            .try_lock(Item::Claim(domain.clone(), claim_key(network, address)))?;
        let is_taken = local.membership.read(|replica| {
            let own = replica.fact(&scope, local.membership.id(), &fact_key(network, address));
            own.and_then(claimant)
                .is_some_and(|other| other != name.as_str() && exists(replica, &scope, &other))
        });
        (!is_taken).then_some((address, guard))
    };
    // A new container does not inherit the address of one with the same name.
    let mut former = local.retained.addresses(domain, name);
    former.retain(|_| before.is_exclusive || view.endpoints[name].spec.container.is_none());
    let mut candidates = candidates(local, view, name, subnet, &[before.addresses, &former].concat());
    candidates.retain(|address| !before.is_exclusive || before.addresses.contains(address));
    for (address, guard) in candidates.into_iter().filter_map(reserve).take(CANDIDATES_MAX) {
        let (key, began) = (claim_key(network, address), Instant::now());
        let claimed = loop {
            let claimed = local.membership.take_over(scope.clone(), &key, &absent).await;
            let is_releasing =
                matches!(claimed, Err(ClaimError::Held { holder, .. }) if holder == local.membership.id());
            if !is_releasing || !former.contains(&address) {
                break claimed;
            }
            if !before.is_exclusive && began.elapsed() >= RELEASE_TIMEOUT {
                break claimed;
            }
            if began.elapsed() >= EXCLUSIVE_RELEASE_TIMEOUT {
                return Err(ApiError::try_again(format!(
                    "{address} is still being released; try again"
                )));
            }
            tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
        };
        match claimed {
            Ok(claim) => {
                let claim = AddressClaim {
                    network: network.to_string(),
                    endpoint: name.to_string(),
                    address,
                    claim,
                };
                return Ok((claim, guard));
            }
            Err(ClaimError::Held { holder, .. })
                if before.wait_for_holder
                    && before.addresses.contains(&address)
                    && publishes_claim(local, holder, &scope, name, address) =>
            {
                let host = node_names(&[holder], &local.views.node_names()).concat();
                let message = format!(
                    "{domain}/{name} had {address}, which {host} holds for it: that lease may become valid again \
                     soon"
                );
                return Err(ApiError::try_again(message));
            }
            Err(ClaimError::Held { .. }) => {}
            Err(error @ ClaimError::Key(_)) => return Err(ApiError::refused(format!("{domain}/{name}: {error}"))),
            Err(error) => {
                let message = format!("no address in {subnet} could be claimed for {domain}/{name}: {error}");
                return Err(ApiError::try_again(message));
            }
        }
    }
    Err(ApiError::refused(format!(
        "{domain}/{name}: no address of {subnet} is free; delete unused endpoints, including those of dead hosts, \
         or extend the network's allocationRanges if it has any, or else the subnet"
    )))
}

fn is_published_elsewhere(local: &LocalEndpoints, view: &View, network: &Label, address: IpAddr) -> bool {
    let (scope, key) = (Scope::Domain(view.domain.clone()), fact_key(network, address));
    let membership = &local.membership;
    membership.read(|replica| {
        replica
            .facts_with_key(&scope, &key)
            .any(|fact| fact.origin != membership.id())
    })
}

/// The key under which any host publishes its claim on an address.
pub(super) fn fact_key(network: &Label, address: IpAddr) -> Key {
    FactKind::AddressClaim.key(&format!("{network}/{address}"))
}

/// Whether `host` has published that it holds `address` for `endpoint`.
fn publishes_claim(local: &LocalEndpoints, host: NodeId, scope: &Scope, endpoint: &Label, address: IpAddr) -> bool {
    claims_of(local, host, scope)
        .iter()
        .any(|claim| claim.address == address && claim.endpoint == endpoint.as_str())
}

pub(super) fn claims_of(local: &LocalEndpoints, host: NodeId, scope: &Scope) -> Vec<AddressClaim> {
    local.membership.read(|replica| {
        let facts = replica.facts_from(scope, host);
        let claims = facts.filter(|fact| FactKind::AddressClaim.matches(&fact.key));
        claims
            .filter_map(|fact| AddressClaim::decode(fact.body.as_ref()?).ok())
            .collect()
    })
}
