//! Attaches an endpoint to this host, and waits until the other hosts have applied the attachment.

use std::net::IpAddr;
use std::time::Duration;

use datapath::PortState;
use membership::id::{Label, Scope};
use membership::service::{FactWrite, Mark};
use overlay::fact::{Attachment, Binding, Content as _};
use overlay::object::Kind;
use overlay::view::workload::{Learned, Standby};
use overlay::view::{EndpointView, View};
use tokio::time::Instant;

use super::address_claim::{PreviousAddresses, claim_addresses, wait_for_quorum};
use super::local::LocalEndpoints;
use super::moves::{self, Next};
use super::{binding, bound, conntrack, placement, standby};
use crate::api::types::error::ApiError;
use crate::api::types::{Attach, Attached};
use crate::display::{domain_not_found, object_not_found};
use crate::reconcile::applied::{AppliedState, Target};
use crate::reconcile::withdraw::LocalFacts;
use crate::rpc;
use crate::write_lock::Item;

/// Timeout for the local datapath to apply an attachment.
pub(super) const LOCAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer to wait for a port that is still not ready after the datapath's first attempt to program it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the other hosts to confirm an attachment.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster version that introduced the host port.
const HOST_PORT_SINCE: u16 = 7;

/// What triggered the attaching of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// An API client requested the attach.
    Request,
    /// A live-migrated VM sent its first frame on the standby port that was prepared for it on this host.
    Cutover,
    /// The endpoint's `binding` names this host.
    Binding,
}

/// Binds an endpoint to an interface or namespace of this host.
pub(crate) async fn attach(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    how: Attach,
) -> Result<Attached, ApiError> {
    let (standby, binding) = (how.standby, binding::from_request(how)?);
    local.membership.check_member()?;
    if binding == Binding::Host {
        local.require_version(HOST_PORT_SINCE)?;
    }
    bound::refuse_if_bound(local, domain, name)?;
    match standby {
        true => standby::prepare(local, domain, name, binding).await,
        false => bind(local, domain, name, binding, Cause::Request).await,
    }
}

pub(super) async fn bind(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    binding: Binding,
    cause: Cause,
) -> Result<Attached, ApiError> {
    let _guard = local.writes.lock(Item::Attach(domain.clone(), name.clone())).await;
    let view = placement::check(local, domain, name, &binding)?;
    if cause != Cause::Cutover {
        check_move(local, &view, name, &binding).await?;
    }
    wait_for_quorum(local, &view, name).await?;
    if let Binding::Namespace { path, .. } = &binding
        && path.starts_with("/proc")
    {
        let (domain, name, path) = (domain.clone(), name.clone(), path.clone());
        let expect = move |datapath: &mut datapath::Datapath| {
            datapath.expect_namespace(&domain, &name, &path);
            Ok(())
        };
        local.context.reconcile.with_datapath(expect).await?;
    }
    let transfer = conntrack::transfer(local, &view, name, cause).await;
    let published = publish(local, domain, name, binding, cause, transfer.is_some()).await?;
    let asked = Instant::now();
    let port = match wait_for_port(local, domain, name, asked + LOCAL_TIMEOUT).await {
        Ok(port) => port,
        Err(error) => {
            roll_back(local, domain, name, &published).await?;
            return Err(error);
        }
    };
    local.retained.forget_port(domain, name);
    let mut warnings: Vec<String> = published.move_notice.into_iter().collect();
    warnings.extend(wait_for_other_hosts(local, domain, &published.marks, asked + REMOTE_TIMEOUT).await);
    transfer.into_iter().for_each(conntrack::Transfer::finish);
    let view = local
        .views
        .endpoint(domain, name)
        .ok_or_else(|| domain_not_found(domain))?;
    Ok(Attached {
        warnings,
        ..describe_port(local, &view, name, port)?
    })
}

/// Builds the API response to an attach. `port` is the name of the endpoint's interface on the host side.
pub(super) fn describe_port(
    local: &LocalEndpoints,
    view: &View,
    name: &Label,
    port: String,
) -> Result<Attached, ApiError> {
    let domain = &view.domain;
    let endpoint = view
        .endpoints
        .get(name)
        .ok_or_else(|| object_not_found(Kind::Endpoint, domain, name))?;
    let workload = local.context.reconcile.directory.find(domain, name);
    Ok(Attached {
        domain: domain.to_string(),
        endpoint: name.to_string(),
        node: local.views.node_name(),
        interface: port,
        mac: endpoint.spec.mac.map(|mac| mac.to_string()).unwrap_or_default(),
        addresses: addresses(view, endpoint),
        warnings: Vec::new(),
        mtu: workload.as_ref().map(|workload| workload.network.mtu),
        gateways: workload
            .iter()
            .flat_map(|workload| &workload.port.gateways)
            .copied()
            .collect(),
        resolvers: workload.iter().flat_map(|workload| workload.resolvers()).collect(),
        no_default_route: workload
            .as_ref()
            .is_some_and(|workload| workload.port.options.no_default_route),
        standby: workload.is_some_and(|workload| workload.port.options.standby),
    })
}

/// The facts that an attach published, and the data needed to roll them back if the attach fails.
struct Published {
    marks: Vec<Mark>,
    /// The attachment that was published. `None` if the endpoint was already attached here in the same way.
    attachment: Option<Attachment>,
    /// The endpoint's previous attachment, if that was on this host.
    previous: Option<Attachment>,
    /// A message for the user about where the endpoint was before.
    move_notice: Option<String>,
}

/// Rolls back a failed attach: the endpoint is detached again, or returns to its previous workload.
async fn roll_back(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    published: &Published,
) -> Result<(), ApiError> {
    let Some(failed) = &published.attachment else {
        return Ok(());
    };
    let guard = local.writes.lock_facts(domain, name).await;
    let (scope, key) = (Scope::Domain(domain.clone()), Attachment::key(name));
    let here = local.membership.id();
    let current = local.membership.read(|replica| {
        let fact = replica.fact(&scope, here, &key)?;
        Attachment::decode(fact.body.as_ref()?).ok()
    });
    if current.as_ref() != Some(failed) {
        // Another attach, a detach or a delete has changed the attachment since. Do not undo that.
        return Ok(());
    }
    let body = match &published.previous {
        Some(before) => Some(moves::roll_back(before, failed).encode()?),
        // The endpoint came from another host. Deleting this host's attachment returns it to that host.
        None if published.move_notice.is_some() => None,
        None => local.membership.read(|replica| {
            let own = LocalFacts {
                replica,
                scope: &scope,
                here,
            };
            own.detachment(&key, failed.counter)
        }),
    };
    let mark = local
        .membership
        .write_facts(scope, vec![FactWrite { key, body }])
        .await?;
    drop(guard);
    if !local
        .context
        .await_applied(&[mark], Instant::now() + LOCAL_TIMEOUT)
        .await
    {
        tracing::warn!(%domain, endpoint = %name, "a failed attach was rolled back, but the datapath is not updated yet");
    }
    Ok(())
}

/// Asks the datapath whether it can use the interface or namespace, before an endpoint is moved here from another host.
/// That host disconnects its workload as soon as the move is published, so a failed move would leave the endpoint
/// attached nowhere.
async fn check_move(local: &LocalEndpoints, view: &View, name: &Label, binding: &Binding) -> Result<(), ApiError> {
    let domain = &view.domain;
    let attachment = view
        .endpoints
        .get(name)
        .and_then(|endpoint| endpoint.attachment.as_ref());
    if attachment.is_none_or(|(host, _)| *host == local.membership.id()) {
        return Ok(());
    }
    // Let the datapath catch up first: an endpoint that was just detached may still occupy the interface.
    let target = local.context.target(domain);
    let mut applied = local.context.reconcile.applied();
    let reached = applied.wait_for(|applied| applied.reached(domain, target));
    if tokio::time::timeout(SETTLE_TIMEOUT, reached).await.is_err() {
        tracing::debug!(%domain, endpoint = %name, "moved here while the datapath is behind");
    }
    let mut obstacle = local.context.reconcile.check_binding(domain, name, binding).await?;
    let segment = overlay::compile::networks(view).remove(&view.endpoints[name].spec.network);
    if let Some(segment) = segment.filter(|segment| segment.services.provider.is_some()) {
        let check = move |datapath: &mut datapath::Datapath| Ok(datapath.check_network(&segment));
        obstacle = obstacle.or(local.context.reconcile.with_datapath(check).await?);
    }
    match obstacle {
        None => Ok(()),
        Some(why) => Err(ApiError::refused(format!(
            "{domain}/{name} cannot move here and stays where it is: {why}"
        ))),
    }
}

/// Checks that the endpoint may be attached here, claims its addresses, and publishes the attachment as a fact.
async fn publish(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    binding: Binding,
    cause: Cause,
    migrates: bool,
) -> Result<Published, ApiError> {
    let _guards = placement::lock(local, domain, name, &binding).await;
    let view = placement::check(local, domain, name, &binding)?;
    let endpoint = &view.endpoints[name];
    let (mut writes, _claims) = claim_addresses(local, &view, name, PreviousAddresses::default()).await?;
    let here = local.membership.id();
    let mut current = endpoint.attachment.clone();
    if cause == Cause::Cutover && endpoint.standby.get(&here) != Some(&binding) {
        return Err(ApiError::refused("its standby port was removed"));
    }
    if cause != Cause::Request {
        // Bypass the rate limit on moves: the guest already runs here, and a refusal would leave it without a network.
        current.iter_mut().for_each(|(_, attachment)| attachment.moves.clear());
    }
    if endpoint.standby.contains_key(&here) {
        writes.push(FactWrite {
            key: Standby::key(name),
            body: None,
        });
    }
    if migrates && !endpoint.learned.0.is_empty() || endpoint.leased.is_some() {
        writes.push(FactWrite {
            key: Learned::key(name),
            body: Some(endpoint.learned.encode()?),
        });
    }
    let mut published = None;
    let stamp = local.membership.stamp();
    let ended = endpoint.detached.map_or(0, |(counter, _)| counter);
    match moves::next(current.as_ref(), ended, here, binding, stamp)
        .map_err(|error| ApiError::try_again(format!("{domain}/{name} cannot be attached: {error}")))?
    {
        Next::Unchanged => {}
        Next::Publish(mut attachment) => {
            if migrates && attachment.moves.is_empty() {
                attachment.moves.push(stamp);
            }
            writes.push(FactWrite {
                key: Attachment::key(name),
                body: Some(attachment.encode()?),
            });
            published = Some(attachment);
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
    let before = endpoint.attachment.as_ref().filter(|(host, _)| *host == here);
    let moved = endpoint
        .attachment
        .as_ref()
        .filter(|_| published.is_some())
        .map(|(host, former)| {
            let host = local
                .views
                .node_names()
                .get(host)
                .map_or_else(|| host.to_string(), ToString::to_string);
            let place = binding::describe(&former.binding);
            format!("moved from {host}, where {place} had it until now")
        });
    Ok(Published {
        move_notice: moved,
        marks,
        attachment: published,
        previous: before.map(|(_, attachment)| attachment.clone()),
    })
}

/// Waits until the workload's port is programmed, and returns the name of its host-side interface.
pub(super) async fn wait_for_port(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    deadline: Instant,
) -> Result<String, ApiError> {
    let target = local.context.target(domain);
    let mut applied = local.context.reconcile.applied();
    // Allow the datapath until `deadline` for its first attempt at the port, which may be slow. Retries seldom have a
    // different result, so wait only briefly for them.
    let first = applied.wait_for(|applied| applied.reached(domain, target));
    let reached = matches!(tokio::time::timeout_at(deadline, first).await, Ok(Ok(_)));
    let deadline = if reached {
        deadline.min(Instant::now() + SETTLE_TIMEOUT)
    } else {
        Instant::now()
    };
    let programmed = applied.wait_for(|applied| host_interface(applied, domain, name, target).is_some());
    if let Ok(Ok(applied)) = tokio::time::timeout_at(deadline, programmed).await
        && let Some(side) = host_interface(&applied, domain, name, target)
    {
        return Ok(side);
    }
    let applied = local.context.reconcile.applied();
    let applied = applied.borrow();
    let why = failure_reason(&applied, domain, name, target);
    let message = format!("{domain}/{name} could not be programmed here: {why}");
    Err(match applied.port(domain, name, target) {
        // The interface or namespace is unusable, and a retry does not help until its owner fixes it.
        Some(PortState::Waiting(_)) => ApiError::refused(message),
        Some(PortState::Programmed { .. }) | None => ApiError::try_again(message),
    })
}

/// The name of the endpoint's interface on the host side. `None` until the datapath has programmed its port.
fn host_interface(applied: &AppliedState, domain: &Label, name: &Label, target: Target) -> Option<String> {
    match applied.port(domain, name, target)? {
        PortState::Programmed { name, .. } => Some(name.clone()),
        PortState::Waiting(_) => None,
    }
}

/// Explains to the user why the datapath has not programmed the endpoint's port.
fn failure_reason(applied: &AppliedState, domain: &Label, name: &Label, target: Target) -> String {
    match (applied.port(domain, name, target), applied.failures.get(domain)) {
        (Some(PortState::Waiting(why)), _) | (None, Some(why)) => why.clone(),
        _ if !applied.reached(domain, target) => "timed out waiting for the datapath".to_owned(),
        (Some(PortState::Programmed { .. }) | None, _) => conditions(applied, domain, name),
    }
}

fn conditions(applied: &AppliedState, domain: &Label, name: &Label) -> String {
    let applied_domain = applied.domains.get(domain);
    let found = applied_domain.and_then(|applied| applied.conditions.get(&(Kind::Endpoint, name.to_string())));
    let messages: Vec<&str> = found
        .into_iter()
        .flatten()
        .map(|condition| &*condition.message)
        .collect();
    if messages.is_empty() {
        "it was deleted, detached or moved in the meantime".to_owned()
    } else {
        messages.join("; ")
    }
}

/// Waits until the domain's other hosts confirm that they have applied the writes in `marks`. Returns a warning that
/// names the hosts that miss the deadline.
async fn wait_for_other_hosts(
    local: &LocalEndpoints,
    domain: &Label,
    marks: &[Mark],
    deadline: Instant,
) -> Vec<String> {
    let context = &local.context;
    let mut hosts = context.hosts(domain);
    hosts.remove(&local.membership.id());
    let programmed = rpc::confirm(context, marks, &hosts, deadline).await;
    if programmed.pending.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "not confirmed within {} s by {}: first packets to and from there may be lost",
        REMOTE_TIMEOUT.as_secs(),
        programmed.pending.join(", ")
    )]
}

/// An endpoint's addresses, with the prefix lengths of their subnets.
fn addresses(view: &View, endpoint: &EndpointView) -> Vec<String> {
    let network = view.networks.get(&endpoint.spec.network);
    let shown = |address: IpAddr| match network.and_then(|network| network.spec.subnet_of(address)) {
        Some(subnet) => format!("{address}/{}", subnet.net().prefix_len()),
        None => address.to_string(),
    };
    endpoint.addresses().map(shown).collect()
}
