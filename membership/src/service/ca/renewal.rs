//! Renews this node's certificate over the mesh or through an anchor's join listener.
//!
//! [`crate::join::renewal_schedule`] decides when. A new certificate is written to disk, then used, then published in
//! the node record.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use rand::seq::SliceRandom as _;

use super::{authority, enrollment};
use crate::consensus::config_change::AnchorEntry;
use crate::counter::Counter;
use crate::id::NodeId;
use crate::join::renewal_schedule::{AnchorConnectivity, CurrentCertificate, RenewalReason, RenewalSchedule};
use crate::join::{self, Denied, JoinError, RenewalResponse};
use crate::mesh::{Mesh, WeakMesh};
use crate::pki::Leaf;
use crate::service::Member;
use crate::service::cluster::{own_record, reconfigure};
use crate::service::rpc::{self, Request};
use crate::service::shared::state::{Identity, State};
use crate::timer::interval;
use crate::wallclock;

const TICK: Duration = Duration::from_millis(500);
/// After a root change, renewals are spread over this much time per member, up to `SPREAD_MAX`.
const SPREAD_PER_MEMBER: Duration = Duration::from_millis(50);
const SPREAD_MAX: Duration = Duration::from_secs(60);
/// Maximum number of join listeners contacted per attempt.
const LISTENERS_MAX: usize = 12;

/// Runs until the peer stops.
pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    let mut ticks = interval(TICK);
    let mut plan = RenewalSchedule::default();
    loop {
        ticks.tick().await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let stop = state.stop.clone();
        tokio::select! {
            () = stop.cancelled() => return,
            () = round(&mut plan, &state, &mesh) => {}
        }
    }
}

async fn round(plan: &mut RenewalSchedule, state: &Arc<State>, mesh: &Mesh) {
    if state.roster().is_removed() {
        return;
    }
    if let Err(why) = own_record::republish(state).await {
        tracing::debug!("this node's record could not be written: {why}");
    }
    let (held, now) = (current_certificate(state), wallclock::since_epoch());
    let spread = SPREAD_PER_MEMBER.saturating_mul(u32::try_from(state.roster().len()).unwrap_or(u32::MAX));
    let due = plan.due(
        held,
        connectivity(state, mesh),
        spread.min(SPREAD_MAX),
        now,
        &mut rand::rng(),
    );
    let Some(why) = due else { return };
    match renew(state, mesh, why, held.is_expired(now)).await {
        Ok(()) => {
            plan.renewed(why, wallclock::since_epoch(), &mut rand::rng());
            state.set_renewal_error(None);
        }
        Err(error) => {
            plan.failed(held, wallclock::since_epoch(), &mut rand::rng());
            tracing::debug!("the certificate was not renewed: {error}");
            state.set_renewal_error(Some(error));
        }
    }
}

/// The properties of this node's certificate that determine when to renew it.
pub(crate) fn current_certificate(state: &State) -> CurrentCertificate {
    let identity = state.identity();
    let roots = state.trust.roots();
    CurrentCertificate {
        life: identity.leaf.lifetime(),
        not_after: identity.leaf.not_after,
        of_issuing_root: roots.signer(&identity.certificate) == authority::issuing_root(state).as_ref(),
    }
}

fn connectivity(state: &State, mesh: &Mesh) -> AnchorConnectivity {
    let anchors = other_anchors(state);
    AnchorConnectivity {
        connected: anchors.is_empty() || anchors.iter().any(|anchor| mesh.is_connected(anchor.node)),
        refusals: refusals(state),
    }
}

/// How often this node or a peer has refused the other's certificate.
pub(crate) fn refusals(state: &State) -> u64 {
    state.counters.value(Counter::RefusedCertificate) + state.counters.value(Counter::RefusedByPeer)
}

/// The other anchors, in random order.
fn other_anchors(state: &State) -> Vec<AnchorEntry> {
    let mut anchors = state.roster().config().anchors().to_vec();
    anchors.retain(|anchor| anchor.node != state.id());
    anchors.shuffle(&mut rand::rng());
    anchors
}

async fn renew(state: &Arc<State>, mesh: &Mesh, why: RenewalReason, over: bool) -> Result<(), String> {
    let mut reasons = Vec::new();
    if why != RenewalReason::CutOff {
        match renew_locally(state, mesh, why).await {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push(error),
        }
        for anchor in other_anchors(state)
            .into_iter()
            .filter(|anchor| mesh.is_connected(anchor.node))
        {
            let asked = rpc::ask::<Bytes>(mesh, anchor.node, &Request::Renew);
            match handle_response(state, mesh, why, asked.await).await {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(format!("{}: {error}", anchor.node)),
            }
        }
    }
    if over || why == RenewalReason::CutOff {
        let (mut asked, mut hints) = (BTreeSet::new(), BTreeMap::new());
        while asked.len() < LISTENERS_MAX
            && let Some(listener) = join_listeners(state)
                .into_iter()
                .find(|listener| !asked.contains(&listener.node))
        {
            asked.insert(listener.node);
            match renew_via_listener(state, mesh, &listener, &mut hints).await {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(format!("{}: {error}", listener.node)),
            }
        }
    }
    Err(reasons.join("; "))
}

/// A member whose join listener can be asked for a renewal.
struct JoinListener {
    node: NodeId,
    key: [u8; 32],
}

/// The known anchors, followed by the other members. All anchors may have been replaced while this node was offline,
/// and any member can name the current ones.
fn join_listeners(state: &State) -> Vec<JoinListener> {
    let anchors = other_anchors(state)
        .into_iter()
        .map(|AnchorEntry { node, key, .. }| JoinListener { node, key });
    let mut listeners: Vec<JoinListener> = anchors.collect();
    let mut members = state.roster().members(&Default::default());
    members.retain(|member| member.id != state.id() && listeners.iter().all(|listener| listener.node != member.id));
    members.shuffle(&mut rand::rng());
    let key = |member: Member| Some((member.id, Leaf::parse(&member.record.certificate).ok()?.key));
    listeners.extend(
        members
            .into_iter()
            .filter_map(key)
            .map(|(node, key)| JoinListener { node, key }),
    );
    listeners
}

async fn renew_locally(state: &Arc<State>, mesh: &Mesh, why: RenewalReason) -> Result<(), String> {
    let made = enrollment::renew(state, &state.key.public());
    handle_response(state, mesh, why, made.map_err(|denied| denied.to_string())).await
}

/// Renews through a join listener, for when the mesh rejects this node. Each side authenticates the other by its stored
/// public key, regardless of certificates. A node that is not an anchor replies with the anchors' addresses, which are
/// stored in `hints`.
async fn renew_via_listener(
    state: &Arc<State>,
    mesh: &Mesh,
    listener: &JoinListener,
    hints: &mut BTreeMap<NodeId, Vec<SocketAddr>>,
) -> Result<(), String> {
    let hinted = hints.get(&listener.node).cloned().unwrap_or_default();
    match ask_listener(state, mesh, &listener.key, &hinted).await {
        Ok(renewed) => {
            reconfigure::learn(state, &renewed.decrees).await;
            // The configuration changes may have replaced the roots.
            apply_roots(state, mesh);
            install(state, mesh, renewed.certificate).await
        }
        Err(JoinError::Denied(Denied::NoAnchor(anchors))) => {
            reconfigure::learn(state, &anchors.decrees).await;
            apply_roots(state, mesh);
            *hints = anchors.addresses;
            Err("it is not an anchor".to_owned())
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Sends a renewal request to the member with this key, at the first of its addresses that answers.
pub(crate) async fn ask_listener(
    state: &State,
    mesh: &Mesh,
    key: &[u8; 32],
    hints: &[SocketAddr],
) -> Result<RenewalResponse, JoinError> {
    let since = state.roster().config().version();
    ask_listener_since(state, mesh, key, hints, since).await
}

/// Asks as a node whose configuration has the version `since`.
pub(crate) async fn ask_listener_since(
    state: &State,
    mesh: &Mesh,
    key: &[u8; 32],
    hints: &[SocketAddr],
    since: u64,
) -> Result<RenewalResponse, JoinError> {
    let node = NodeId::of_key(key);
    let (cluster, mut addresses) = {
        let roster = state.roster();
        let addresses = roster.record(node).map(|record| record.addresses.clone());
        (roster.cluster().id, addresses.unwrap_or_default())
    };
    for hint in hints
        .iter()
        .chain(state.data_dir.seeds().get(&node).into_iter().flatten())
    {
        addresses.extend((!addresses.contains(hint)).then_some(*hint));
    }
    let client = join::renewal_client_config(cluster, key)?;
    let mut why = "no address of it is known".to_owned();
    for address in addresses {
        let asked = async {
            let connection = mesh.connect(client.clone(), address, node, cluster).await;
            join::renew(&connection.map_err(JoinError::Unreachable)?, &state.key, since).await
        };
        match asked.await {
            answer @ (Ok(_) | Err(JoinError::Denied(_))) => return answer,
            Err(error) => why = format!("{address}: {error}"),
        }
    }
    Err(JoinError::Unreachable(why))
}

async fn handle_response(
    state: &Arc<State>,
    mesh: &Mesh,
    why: RenewalReason,
    answer: Result<Bytes, String>,
) -> Result<(), String> {
    let certificate = answer?;
    let signer = state.trust.roots().signer(&certificate).cloned();
    if why == RenewalReason::Root && signer != authority::issuing_root(state) {
        return Err("the issuing root's key is not available yet".to_owned());
    }
    install(state, mesh, certificate).await
}

/// Verifies a certificate, writes it to disk, starts using it and publishes it.
pub(crate) async fn install(state: &Arc<State>, mesh: &Mesh, certificate: Bytes) -> Result<(), String> {
    let checked = state.trust.roots().check(&certificate, wallclock::since_epoch());
    let leaf: Leaf = checked.map_err(|error| error.to_string())?;
    if leaf.key != state.key.public() {
        return Err("the certificate is for another node's key".to_owned());
    }
    let (data_dir, kept) = (state.data_dir.clone(), certificate.clone());
    let written = tokio::task::spawn_blocking(move || data_dir.store_certificate(&kept)).await;
    written
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?;
    tracing::info!(
        left_s = (leaf.not_after.saturating_sub(wallclock::since_epoch())).as_secs(),
        "the certificate was renewed"
    );
    state.set_identity(Identity { leaf, certificate });
    reload_credentials(state, mesh);
    own_record::republish(state).await
}

/// Applies the trusted roots of the cluster configuration, if they changed.
pub(crate) fn apply_roots(state: &State, mesh: &Mesh) {
    let roots = state.roster().config().roots().to_vec();
    match state.trust.set_roots(&roots) {
        Ok(false) => {}
        Ok(true) => {
            tracing::info!(roots = roots.len(), "the trusted roots changed");
            reload_credentials(state, mesh);
            // A connection keeps its handshake certificate, but the member may have renewed since.
            mesh.recheck(&state.trust.roots(), &certified(state));
        }
        Err(error) => state.raise_alarm(
            "root-unusable",
            format!("a root of the cluster record cannot be used: {error}"),
        ),
    }
}

/// The members whose published certificate has a trusted root.
fn certified(state: &State) -> BTreeSet<NodeId> {
    let roots = state.trust.roots();
    let members = state.roster().members(&Default::default());
    let checked = members.into_iter().filter_map(|member| {
        let leaf = roots.check_record(&member.record.certificate).ok()?;
        (leaf.node == member.id).then_some(member.id)
    });
    checked.collect()
}

fn reload_credentials(state: &State, mesh: &Mesh) {
    if let Err(error) = mesh.set_credentials(&state.key, &state.identity().certificate, state.trust.roots()) {
        state.raise_alarm("certificate-unusable", error.to_string());
    }
    state.credentials_changed.send_modify(|version| *version += 1);
}
