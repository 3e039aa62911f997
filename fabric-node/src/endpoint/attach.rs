//! Attaches and detaches endpoints, and waits until other hosts have applied it.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use datapath::PortState;
use ipnet::Ipv4Net;
use membership::claim::ClaimError;
use membership::id::{Label, NodeId, Scope};
use membership::replica::Replica;
use membership::service::{FactWrite, Mark, WriteError};
use overlay::address::claim_key;
use overlay::fact::{ADDRESS_CLAIM_KIND, ATTACHMENT_KIND, AddressClaim, Attachment, Binding, Content, FactError};
use overlay::object::Kind;
use overlay::view::{SeenEndpoint, View};
use tokio::time::Instant;

use super::binding;
use super::local::LocalEndpoints;
use super::moves::{self, Next};
use crate::api::types::error::{ApiError, Code};
use crate::api::types::{Attach, Attached, Detached};
use crate::display::{called, missing, no_domain, title};
use crate::reconcile::applied::{Force, Target};
use crate::reconcile::withdraw::Own;

/// How long the own datapath may take to take up the workload.
const HERE_MAX: Duration = Duration::from_secs(10);
/// How long it may stay not ready after it was tried.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// How long the other hosts are waited for.
const OTHERS_MAX: Duration = Duration::from_secs(1);
/// How long a majority of the anchors is waited for, and how often it is looked for.
const ANCHORS_MAX: Duration = Duration::from_secs(4);
const ANCHORS_AGAIN: Duration = Duration::from_millis(100);
/// Addresses that are asked for in one subnet before it is given up.
const CLAIMS_MAX: usize = 64;

/// Binds an endpoint to an interface or namespace of this host.
pub(crate) async fn attach(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    how: Attach,
) -> Result<Attached, ApiError> {
    let binding = binding::of(how)?;
    local.membership.check_member()?;
    let _turn = local.writes.attach(domain, name).await;
    let view = local.sight.read(domain).view.ok_or_else(|| no_domain(domain))?;
    may_be_here(local, &view, name, &binding)?;
    fits(local, &view, name, &binding).await?;
    witnesses(local, &view, name).await?;
    let said = say(local, domain, name, binding).await?;
    let asked = Instant::now();
    let port = match local_port(local, domain, name, asked + HERE_MAX).await {
        Ok(port) => port,
        Err(error) => {
            take_back(local, domain, name, &said).await?;
            return Err(error);
        }
    };
    let mut warnings: Vec<String> = said.moved.into_iter().collect();
    warnings.extend(confirmed(local, domain, &said.marks, asked + OTHERS_MAX).await);
    let view = local.sight.read(domain).view.ok_or_else(|| no_domain(domain))?;
    let seen = view
        .endpoints
        .get(name)
        .ok_or_else(|| missing(Kind::Endpoint, domain, name))?;
    Ok(Attached {
        domain: domain.to_string(),
        endpoint: name.to_string(),
        node: local.sight.name(),
        interface: port,
        mac: seen.spec.mac.map(|mac| mac.to_string()).unwrap_or_default(),
        addresses: addresses(&view, seen),
        warnings,
    })
}

/// Takes this host's word back.
pub(crate) async fn detach(local: &LocalEndpoints, domain: &Label, name: &Label) -> Result<Detached, ApiError> {
    let turn = local.writes.lock().await;
    let seen = local.sight.read(domain);
    let key = Attachment::key(name);
    let here = local.membership.id();
    let scope = Scope::Domain(domain.clone());
    let own = |replica: &Replica| {
        let own = Own {
            replica,
            scope: &scope,
            here,
        };
        own.detach(&key)
    };
    if let Some(write) = local.membership.read(own) {
        let mark = local.membership.write_facts(scope, vec![write]).await?;
        drop(turn);
        let done = local.waiter.here(&[mark], Instant::now() + HERE_MAX).await;
        if !done {
            return Err(ApiError::try_again(
                "withdrawn, but its interface is not detached yet; see `fabricctl status`",
            ));
        }
        return Ok(Detached {
            domain: domain.to_string(),
            endpoint: name.to_string(),
            was_attached: true,
        });
    }
    let endpoint = seen.view.as_ref().and_then(|view| view.endpoints.get(name));
    let endpoint = endpoint.ok_or_else(|| {
        let what = title(Kind::Endpoint, domain, name);
        ApiError::not_found(format!("there is no {what}, so it is attached nowhere"))
    })?;
    match &endpoint.attachment {
        Some((host, _)) => {
            let host = local
                .sight
                .names()
                .get(host)
                .map_or_else(|| host.to_string(), ToString::to_string);
            Err(ApiError::refused(format!(
                "{domain}/{name} is attached on {host}; detach it there"
            )))
        }
        None => Ok(Detached {
            domain: domain.to_string(),
            endpoint: name.to_string(),
            was_attached: false,
        }),
    }
}

/// What this host said.
struct Said {
    marks: Vec<Mark>,
    /// The attachment, if it was said by this attach.
    attachment: Option<Attachment>,
    /// What stood in its place, if it was this host's.
    before: Option<Attachment>,
    /// From where it was moved, for people.
    moved: Option<String>,
}

/// An attach that failed leaves the endpoint as it was: detached, or with the workload that it had.
async fn take_back(local: &LocalEndpoints, domain: &Label, name: &Label, said: &Said) -> Result<(), ApiError> {
    let Some(failed) = &said.attachment else {
        return Ok(());
    };
    let turn = local.writes.lock().await;
    let (scope, key) = (Scope::Domain(domain.clone()), Attachment::key(name));
    let here = local.membership.id();
    let stands = local.membership.read(|replica| {
        let fact = replica.fact(&scope, here, &key)?;
        Attachment::decode(fact.body.as_ref()?).ok()
    });
    if stands.as_ref() != Some(failed) {
        // Another attach, a detach or a delete came in between and has the last word.
        return Ok(());
    }
    let body = match &said.before {
        Some(before) => Some(moves::back(before, failed).encode()?),
        // Where it was before, it counts again if it is still there.
        None if said.moved.is_some() => None,
        None => local.membership.read(|replica| {
            let own = Own {
                replica,
                scope: &scope,
                here,
            };
            own.left(&key, failed.counter)
        }),
    };
    let mark = local
        .membership
        .write_facts(scope, vec![FactWrite { key, body }])
        .await?;
    drop(turn);
    if !local.waiter.here(&[mark], Instant::now() + HERE_MAX).await {
        tracing::warn!(%domain, endpoint = %name, "a failed attach is taken back, but not in force yet");
    }
    Ok(())
}

/// Asks the datapath before an endpoint is moved here: with the word of this host said, the other host lets its workload
/// go, and a move that fails would leave it nowhere.
async fn fits(local: &LocalEndpoints, view: &View, name: &Label, binding: &Binding) -> Result<(), ApiError> {
    let domain = &view.domain;
    let attachment = view.endpoints.get(name).and_then(|seen| seen.attachment.as_ref());
    if attachment.is_none_or(|(host, _)| *host == local.membership.id()) {
        return Ok(());
    }
    // What was taken back here a moment ago may still be in the way.
    let target = local.waiter.target(domain);
    let mut force = local.waiter.reconcile.force();
    let obeyed = force.wait_for(|force| force.reached(domain, target));
    if tokio::time::timeout(SETTLE_MAX, obeyed).await.is_err() {
        tracing::debug!(%domain, endpoint = %name, "moved here while the datapath is behind");
    }
    match local.waiter.reconcile.check(domain, name, binding).await? {
        None => Ok(()),
        Some(why) => Err(ApiError::refused(format!(
            "{domain}/{name} cannot move here and stays where it is: {why}"
        ))),
    }
}

/// Waits for a majority of the anchors if the endpoint needs an address from them. Asking anchors that are away would take
/// long, and nobody else could write meanwhile.
async fn witnesses(local: &LocalEndpoints, view: &View, name: &Label) -> Result<(), ApiError> {
    let given_up = Instant::now() + ANCHORS_MAX;
    while !view.unaddressed(name).is_empty() && !local.membership.is_majority_there() {
        if Instant::now() >= given_up {
            let message = format!(
                "{}/{name} needs an address that a majority of the anchors witnesses, and too few can be reached (`fabricctl anchor \
                 list`); try again, or give it one in spec.addresses",
                view.domain
            );
            return Err(ApiError::try_again(message));
        }
        tokio::time::sleep(ANCHORS_AGAIN).await;
    }
    Ok(())
}

/// Checks that the endpoint may be here, gets its addresses and says so.
async fn say(local: &LocalEndpoints, domain: &Label, name: &Label, binding: Binding) -> Result<Said, ApiError> {
    let _turn = local.writes.lock().await;
    let view = local.sight.read(domain).view.ok_or_else(|| no_domain(domain))?;
    let seen = may_be_here(local, &view, name, &binding)?;
    let mut writes = claims(local, &view, name, Before::default()).await?;
    let here = local.membership.id();
    let mut said = None;
    let stamp = local.membership.stamp();
    let ended = seen.detached.map_or(0, |(counter, _)| counter);
    match moves::next(seen.attachment.as_ref(), ended, here, binding, stamp)
        .map_err(|error| ApiError::try_again(format!("{domain}/{name} cannot be attached: {error}")))?
    {
        Next::Same => {}
        Next::Say(attachment) => {
            writes.push(FactWrite {
                key: Attachment::key(name),
                body: Some(attachment.encode()?),
            });
            said = Some(attachment);
        }
    }
    let marks = match writes.is_empty() {
        true => Vec::new(),
        false => vec![
            local
                .membership
                .write_facts(Scope::Domain(domain.clone()), writes)
                .await?,
        ],
    };
    let before = seen.attachment.as_ref().filter(|(host, _)| *host == here);
    let moved = seen
        .attachment
        .as_ref()
        .filter(|_| said.is_some())
        .map(|(host, former)| {
            let host = local
                .sight
                .names()
                .get(host)
                .map_or_else(|| host.to_string(), ToString::to_string);
            let place = binding::describe(&former.binding);
            format!("moved from {host}, where {place} had it until now")
        });
    Ok(Said {
        moved,
        marks,
        attachment: said,
        before: before.map(|(_, attachment)| attachment.clone()),
    })
}

/// The endpoint, if this host may have it, and with this binding.
fn may_be_here<'a>(
    local: &LocalEndpoints,
    view: &'a View,
    name: &Label,
    binding: &Binding,
) -> Result<&'a SeenEndpoint, ApiError> {
    let domain = &view.domain;
    let seen = view
        .endpoints
        .get(name)
        .ok_or_else(|| missing(Kind::Endpoint, domain, name))?;
    allowed(local, domain, name, seen)?;
    free(view, name, local.membership.id(), binding)?;
    free_elsewhere(local, domain, binding)?;
    Ok(seen)
}

fn allowed(local: &LocalEndpoints, domain: &Label, name: &Label, seen: &SeenEndpoint) -> Result<(), ApiError> {
    let names = local.sight.names();
    if seen.spec.allowed_hosts.allow(names.get(&local.membership.id())) {
        return Ok(());
    }
    let hosts: Vec<String> = seen.spec.allowed_hosts.iter().map(ToString::to_string).collect();
    Err(ApiError::refused(format!(
        "{domain}/{name} may not be attached on {}: its allowedHosts are {}",
        local.sight.name(),
        hosts.join(", ")
    )))
}

/// One interface carries one endpoint.
fn free(view: &View, name: &Label, here: NodeId, binding: &Binding) -> Result<(), ApiError> {
    let same = |(other, seen): &(&Label, &SeenEndpoint)| {
        *other != name
            && seen
                .attachment
                .as_ref()
                .is_some_and(|(host, said)| *host == here && said.binding == *binding)
    };
    match view.endpoints.iter().find(same) {
        None => Ok(()),
        Some((other, _)) => Err(taken(binding, &format!("{}/{other}", view.domain))),
    }
}

/// The same in all other domains: what is said here stands if the daemon ends before it is taken back, and would have the
/// workload as soon as the other endpoint lets it go.
fn free_elsewhere(local: &LocalEndpoints, domain: &Label, binding: &Binding) -> Result<(), ApiError> {
    let here = local.membership.id();
    let carried = local.membership.read(|replica| {
        let others = replica.scopes().filter_map(|scope| match scope {
            Scope::Domain(other) if other != domain => Some((other, scope)),
            _ => None,
        });
        let said = others.flat_map(|(other, scope)| replica.facts_from(scope, here).map(move |fact| (other, fact)));
        let mut attachments = said.filter(|(_, fact)| &*fact.key.kind == ATTACHMENT_KIND);
        attachments.find_map(|(other, fact)| {
            let said = Attachment::decode(fact.body.as_ref()?).ok()?;
            (said.binding == *binding).then(|| format!("{other}/{}", fact.key.name))
        })
    });
    carried.map_or(Ok(()), |other| Err(taken(binding, &other)))
}

fn taken(binding: &Binding, by: &str) -> ApiError {
    ApiError::refused(format!(
        "{} carries endpoint {by} already; detach that first or give another interface name",
        binding::describe(binding)
    ))
}

/// What an endpoint had before it lacked an address.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Before<'a> {
    /// Its addresses: to be claimed again, if they are free.
    pub(crate) had: &'a [IpAddr],
    /// Whether to take no other one while the host that claimed one of these for it is a member and says so still: its claim may
    /// count again soon.
    pub(crate) insists: bool,
}

/// Claims the addresses that an endpoint of this host lacks, if it does still.
pub(crate) async fn complete(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    before: Before<'_>,
) -> Result<(), ApiError> {
    let _turn = local.writes.lock().await;
    let here = local.membership.id();
    let Some(view) = local.sight.read(domain).view else {
        return Ok(());
    };
    let attachment = view.endpoints.get(name).and_then(|seen| seen.attachment.as_ref());
    if attachment.is_none_or(|(host, _)| *host != here) {
        return Ok(());
    }
    let writes = claims(local, &view, name, before).await?;
    if !writes.is_empty() {
        local
            .membership
            .write_facts(Scope::Domain(domain.clone()), writes)
            .await?;
        tracing::info!(%domain, endpoint = %name, "claimed an address that it lacked");
    }
    Ok(())
}

/// Claims an address in each subnet in which the endpoint has none.
async fn claims(
    local: &LocalEndpoints,
    view: &View,
    name: &Label,
    before: Before<'_>,
) -> Result<Vec<FactWrite>, ApiError> {
    let mut writes = Vec::new();
    let Some(network) = view.endpoints.get(name).map(|seen| seen.spec.network.clone()) else {
        return Ok(writes);
    };
    for subnet in view.unaddressed(name) {
        let candidates = view.candidates(name, subnet, before.had);
        let said = claim_in(local, (&view.domain, name), &network, subnet, (candidates, before)).await?;
        writes.push(FactWrite {
            key: said.key(),
            body: Some(said.encode()?),
        });
    }
    Ok(writes)
}

async fn claim_in(
    local: &LocalEndpoints,
    (domain, name): (&Label, &Label),
    network: &Label,
    subnet: Ipv4Net,
    (candidates, before): (impl Iterator<Item = Ipv4Addr>, Before<'_>),
) -> Result<AddressClaim, ApiError> {
    let scope = Scope::Domain(domain.clone());
    for address in candidates.take(CLAIMS_MAX).map(IpAddr::V4) {
        match local
            .membership
            .claim(scope.clone(), &claim_key(network, address))
            .await
        {
            Ok(claim) => {
                return Ok(AddressClaim {
                    network: network.to_string(),
                    endpoint: name.to_string(),
                    address,
                    claim,
                });
            }
            Err(ClaimError::Held { holder, .. })
                if before.insists && before.had.contains(&address) && says(local, holder, &scope, name, address) =>
            {
                let host = called(&[holder], &local.sight.names()).concat();
                let message = format!(
                    "{domain}/{name} had {address}, which {host} holds for it: that claim may count again soon"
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
        "{domain}/{name}: no address of {subnet} is free; give it one in spec.addresses or the network a larger subnet"
    )))
}

/// Whether a host says that it claimed an address for an endpoint.
fn says(local: &LocalEndpoints, host: NodeId, scope: &Scope, endpoint: &Label, address: IpAddr) -> bool {
    local.membership.read(|replica| {
        let facts = replica.facts_from(scope, host);
        let claims = facts.filter(|fact| &*fact.key.kind == ADDRESS_CLAIM_KIND);
        let mut claims = claims.filter_map(|fact| AddressClaim::decode(fact.body.as_ref()?).ok());
        claims.any(|said| said.address == address && *said.endpoint == *endpoint.as_str())
    })
}

/// Waits until the workload's port is programmed; its host side.
async fn local_port(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    deadline: Instant,
) -> Result<String, ApiError> {
    let target = local.waiter.target(domain);
    let mut force = local.waiter.reconcile.force();
    // The first pass that knows of the attachment may take its time, but what it finds seldom changes by itself.
    let first = force.wait_for(|force| force.reached(domain, target));
    let reached = matches!(tokio::time::timeout_at(deadline, first).await, Ok(Ok(_)));
    let deadline = if reached {
        deadline.min(Instant::now() + SETTLE_MAX)
    } else {
        Instant::now()
    };
    let programmed = force.wait_for(|force| side(force, domain, name, target).is_some());
    if let Ok(Ok(force)) = tokio::time::timeout_at(deadline, programmed).await
        && let Some(side) = side(&force, domain, name, target)
    {
        return Ok(side);
    }
    let force = local.waiter.reconcile.force();
    let force = force.borrow();
    let why = obstacle(&force, domain, name, target);
    let message = format!("{domain}/{name} could not be programmed here: {why}");
    Err(match force.port(domain, name, target) {
        // The workload's side is not fit, and nothing but its owner changes that.
        Some(PortState::Waiting(_)) => ApiError::refused(message),
        Some(PortState::Programmed { .. }) | None => ApiError::try_again(message),
    })
}

/// The host side of a programmed port.
fn side(force: &Force, domain: &Label, name: &Label, target: Target) -> Option<String> {
    match force.port(domain, name, target)? {
        PortState::Programmed { name, .. } => Some(name.clone()),
        PortState::Waiting(_) => None,
    }
}

/// Why a port is not programmed.
fn obstacle(force: &Force, domain: &Label, name: &Label, target: Target) -> String {
    match (force.port(domain, name, target), force.failures.get(domain)) {
        (Some(PortState::Waiting(why)), _) | (None, Some(why)) => why.clone(),
        _ if !force.reached(domain, target) => "timed out waiting for the datapath".to_owned(),
        (Some(PortState::Programmed { .. }) | None, _) => conditions(force, domain, name),
    }
}

fn conditions(force: &Force, domain: &Label, name: &Label) -> String {
    let in_force = force.domains.get(domain);
    let found = in_force.and_then(|it| it.conditions.get(&(Kind::Endpoint, name.to_string())));
    let messages: Vec<&str> = found
        .into_iter()
        .flatten()
        .map(|condition| &*condition.message)
        .collect();
    if messages.is_empty() {
        "see `fabricctl status`".to_owned()
    } else {
        messages.join("; ")
    }
}

/// Waits for the other hosts of the domain; what is missing at the deadline is a warning.
async fn confirmed(local: &LocalEndpoints, domain: &Label, marks: &[Mark], deadline: Instant) -> Vec<String> {
    let waiter = &local.waiter;
    let mut hosts = waiter.hosts(domain);
    hosts.remove(&local.membership.id());
    let programmed = waiter.everywhere(marks, &hosts, deadline).await;
    if programmed.pending.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "not confirmed within {} s by {}: first packets to and from there may be lost",
        OTHERS_MAX.as_secs(),
        programmed.pending.join(", ")
    )]
}

/// Its addresses with the prefix lengths of their subnets.
fn addresses(view: &View, seen: &SeenEndpoint) -> Vec<String> {
    let network = view.networks.get(&seen.spec.network);
    let shown = |address: IpAddr| match network.and_then(|network| network.spec.subnet_of(address)) {
        Some(subnet) => format!("{address}/{}", subnet.net().prefix_len()),
        None => address.to_string(),
    };
    seen.addresses().map(shown).collect()
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::TooLarge(_) | WriteError::NotHere(_) | WriteError::Removed => Self::refused(error.to_string()),
            WriteError::Store(_) => Self::internal(error.to_string()),
            WriteError::Changed(_) => Self::new(Code::PreconditionFailed, error.to_string()),
            WriteError::Closed | WriteError::Clock(_) | WriteError::Leaving => Self::try_again(error.to_string()),
        }
    }
}

impl From<FactError> for ApiError {
    fn from(error: FactError) -> Self {
        Self::bad_request(error.to_string())
    }
}
