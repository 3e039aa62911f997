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
use tokio::time::{MissedTickBehavior, interval};

use super::{authority, enrollment};
use crate::consensus::decree::Seat;
use crate::counter::Counter;
use crate::id::NodeId;
use crate::join::renewal_schedule::{Held, Renewal, Sight, Why};
use crate::join::{self, Denied, JoinError};
use crate::mesh::{Mesh, WeakMesh};
use crate::pki::Leaf;
use crate::service::Member;
use crate::service::cluster::{own_record, reconfigure};
use crate::service::rpc::{self, Request};
use crate::service::shared::state::{Identity, State};
use crate::wallclock;

const TICK: Duration = Duration::from_millis(500);
/// After a root change, renewals are spread over this much time per member, up to `SPREAD_MAX`.
const SPREAD_EACH: Duration = Duration::from_millis(50);
const SPREAD_MAX: Duration = Duration::from_secs(60);
/// Maximum number of join listeners contacted per attempt.
const DOORS_MAX: usize = 12;

/// Runs until the peer stops.
pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut plan = Renewal::default();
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

async fn round(plan: &mut Renewal, state: &Arc<State>, mesh: &Mesh) {
    if state.roster().is_out() {
        return;
    }
    if let Err(why) = own_record::repeat(state).await {
        tracing::debug!("this node's record could not be written: {why}");
    }
    let (held, now) = (held(state), wallclock::since_epoch());
    let spread = SPREAD_EACH.saturating_mul(u32::try_from(state.roster().len()).unwrap_or(u32::MAX));
    let due = plan.due(held, sight(state, mesh), spread.min(SPREAD_MAX), now, &mut rand::rng());
    let Some(why) = due else { return };
    match renew(state, mesh, why, held.is_over(now)).await {
        Ok(()) => {
            plan.renewed(why, wallclock::since_epoch(), &mut rand::rng());
            state.set_unrenewed(None);
        }
        Err(error) => {
            plan.failed(held, wallclock::since_epoch(), &mut rand::rng());
            tracing::debug!("the certificate was not renewed: {error}");
            state.set_unrenewed(Some(error));
        }
    }
}

/// The properties of this node's certificate that determine when to renew it.
pub(crate) fn held(state: &State) -> Held {
    let identity = state.identity();
    let roots = state.trust.roots();
    Held {
        life: identity.leaf.life(),
        not_after: identity.leaf.not_after,
        of_issuing_root: roots.signer(&identity.certificate) == authority::wanted(state).as_ref(),
    }
}

fn sight(state: &State, mesh: &Mesh) -> Sight {
    let anchors = others(state);
    let refused = [Counter::RefusedCertificate, Counter::RefusedByPeer];
    Sight {
        connected: anchors.is_empty() || anchors.iter().any(|seat| mesh.has(seat.node)),
        refusals: refused.map(|counter| state.counters.value(counter)).iter().sum(),
    }
}

/// The other anchors, in random order.
fn others(state: &State) -> Vec<Seat> {
    let mut seats = state.roster().standing().seats().to_vec();
    seats.retain(|seat| seat.node != state.own());
    seats.shuffle(&mut rand::rng());
    seats
}

async fn renew(state: &Arc<State>, mesh: &Mesh, why: Why, over: bool) -> Result<(), String> {
    let mut reasons = Vec::new();
    if why != Why::CutOff {
        match by_itself(state, mesh, why).await {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push(error),
        }
        for seat in others(state).into_iter().filter(|seat| mesh.has(seat.node)) {
            let asked = rpc::ask::<Bytes>(mesh, seat.node, &Request::Renew);
            match taken(state, mesh, why, asked.await).await {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(format!("{}: {error}", seat.node)),
            }
        }
    }
    if over || why == Why::CutOff {
        let (mut asked, mut hints) = (BTreeSet::new(), BTreeMap::new());
        while asked.len() < DOORS_MAX
            && let Some(door) = doors(state).into_iter().find(|door| !asked.contains(&door.node))
        {
            asked.insert(door.node);
            match at_the_door(state, mesh, &door, &mut hints).await {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(format!("{}: {error}", door.node)),
            }
        }
    }
    Err(reasons.join("; "))
}

/// A member whose join listener can be asked for a renewal.
struct Door {
    node: NodeId,
    key: [u8; 32],
}

/// The known anchors, followed by the other members. All anchors may have been replaced while this node was offline,
/// and any member can name the current ones.
fn doors(state: &State) -> Vec<Door> {
    let anchors = others(state)
        .into_iter()
        .map(|Seat { node, key, .. }| Door { node, key });
    let mut doors: Vec<Door> = anchors.collect();
    let mut members = state.roster().members(&Default::default());
    members.retain(|member| member.id != state.own() && doors.iter().all(|door| door.node != member.id));
    members.shuffle(&mut rand::rng());
    let key = |member: Member| Some((member.id, Leaf::parse(&member.record.certificate).ok()?.key));
    doors.extend(
        members
            .into_iter()
            .filter_map(key)
            .map(|(node, key)| Door { node, key }),
    );
    doors
}

async fn by_itself(state: &Arc<State>, mesh: &Mesh, why: Why) -> Result<(), String> {
    let made = enrollment::renew(state, &state.key.public());
    taken(state, mesh, why, made.map_err(|denied| denied.to_string())).await
}

/// Renews through a join listener, for when the mesh rejects this node. Each side authenticates the other by its stored
/// public key, regardless of certificates. A node that is not an anchor replies with the anchors' addresses, which are
/// stored in `hints`.
async fn at_the_door(
    state: &Arc<State>,
    mesh: &Mesh,
    door: &Door,
    hints: &mut BTreeMap<NodeId, Vec<SocketAddr>>,
) -> Result<(), String> {
    let (cluster, since, mut addresses) = {
        let roster = state.roster();
        let addresses = roster.record(door.node).map(|record| record.addresses.clone());
        let standing = roster.standing();
        (standing.cluster().id, standing.version(), addresses.unwrap_or_default())
    };
    addresses.extend(hints.get(&door.node).into_iter().flatten());
    let client = join::renewing(cluster, &door.key).map_err(|error| error.to_string())?;
    let mut why = "no address of it is known".to_owned();
    for address in addresses {
        let asked = async {
            let connection = mesh
                .connect(client.clone(), address, door.node, cluster)
                .await
                .map_err(JoinError::Unreachable)?;
            join::renew(&connection, &state.key, since).await
        };
        match asked.await {
            Ok(renewed) => {
                reconfigure::learn(state, &renewed.decrees).await;
                // The configuration changes may have replaced the roots.
                follow(state, mesh);
                return take(state, mesh, renewed.certificate).await;
            }
            Err(JoinError::Denied(Denied::NoAnchor(anchors))) => {
                reconfigure::learn(state, &anchors.decrees).await;
                follow(state, mesh);
                *hints = anchors.addresses;
                return Err("it is not an anchor".to_owned());
            }
            Err(error) => why = format!("{address}: {error}"),
        }
    }
    Err(why)
}

async fn taken(state: &Arc<State>, mesh: &Mesh, why: Why, answer: Result<Bytes, String>) -> Result<(), String> {
    let certificate = answer?;
    let signer = state.trust.roots().signer(&certificate).cloned();
    if why == Why::Root && signer != authority::wanted(state) {
        return Err("the issuing root's key is not available yet".to_owned());
    }
    take(state, mesh, certificate).await
}

/// Verifies a certificate, writes it to disk, starts using it and publishes it.
async fn take(state: &Arc<State>, mesh: &Mesh, certificate: Bytes) -> Result<(), String> {
    let checked = state.trust.roots().check(&certificate, wallclock::since_epoch());
    let leaf: Leaf = checked.map_err(|error| error.to_string())?;
    if leaf.key != state.key.public() {
        return Err("the certificate is for another node's key".to_owned());
    }
    let (home, kept) = (state.home.clone(), certificate.clone());
    let written = tokio::task::spawn_blocking(move || home.keep_certificate(&kept)).await;
    written
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?;
    tracing::info!(
        left_s = (leaf.not_after.saturating_sub(wallclock::since_epoch())).as_secs(),
        "the certificate was renewed"
    );
    state.set_identity(Identity { leaf, certificate });
    show(state, mesh);
    own_record::repeat(state).await
}

/// Applies the trusted roots of the cluster configuration, if they changed.
pub(crate) fn follow(state: &State, mesh: &Mesh) {
    let roots = state.roster().standing().roots().to_vec();
    match state.trust.trust(&roots) {
        Ok(false) => {}
        Ok(true) => {
            tracing::info!(roots = roots.len(), "the trusted roots changed");
            show(state, mesh);
            // A connection keeps its handshake certificate, but the member may have renewed since.
            mesh.recheck(&state.trust.roots(), &certified(state));
        }
        Err(error) => state.note(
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

fn show(state: &State, mesh: &Mesh) {
    if let Err(error) = mesh.show(&state.key, &state.identity().certificate, state.trust.roots()) {
        state.note("certificate-unusable", error.to_string());
    }
    state.credentials_changed.send_modify(|version| *version += 1);
}
