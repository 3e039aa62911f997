//! Rotates the CA: trust a new root, reissue all certificates, drop the old root.
//!
//! Each step is a configuration change, and the cluster keeps working if any node fails between two steps:
//!
//! ```text
//!  key created ─► stored by a quorum ─► AddRoot ─► nodes renew ─► all renewed ─► DropRoot(old)
//!                                          └─────────── cancelled ─────────────► DropRoot(new)
//! ```
//!
//! A quorum of the anchors stores the key before its root is trusted, so the key survives the loss of a minority.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use super::{authority, certificates};
use crate::consensus::config_change::{ConfigAction, InvalidChange, root_digest};
use crate::id::NodeId;
use crate::mesh::Mesh;
use crate::pki::identity::NodeKey;
use crate::pki::{self, Authority, BACKDATE, PkiError};
use crate::record::Digest;
use crate::service::cluster::anchors::require_anchor;
use crate::service::cluster::reconfigure::{self, ConfigChangeError};
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::store::data_dir::AuthorityFiles;
use crate::wallclock;

/// A failed CA rotation step. The trusted roots are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RotateError {
    /// The configuration change failed.
    #[error("{0}")]
    Decree(#[from] ConfigChangeError),
    /// Two roots are already trusted.
    #[error(
        "a rotation is under way: renew the users and the clients' CA files, and finish it with \
         `fabricctl ca rotate --finish`, or abort it with `--cancel` and renew the users that got a certificate meanwhile"
    )]
    UnderWay,
    /// Only one root is trusted.
    #[error("no rotation is under way: begin one with `fabricctl ca rotate`")]
    NotUnderWay,
    /// Too few anchors stored the new key.
    #[error("{kept} of {anchors} anchors could store the key, {} are needed; check that they run and can be reached: {why}", anchors / 2 + 1)]
    NotKept {
        /// Number of anchors that stored it.
        kept: usize,
        /// Total number of anchors.
        anchors: usize,
        /// The errors from the other anchors.
        why: String,
    },
    /// This anchor lacks the key of the remaining root, so it could not issue certificates afterwards.
    #[error(
        "this anchor does not hold the key of the root that would stay; try again in a moment, or on another anchor"
    )]
    NoKey,
    /// These members would be left with an untrusted certificate.
    #[error("members still have certificates from the root being removed")]
    Pending(Vec<NodeId>),
    /// A PKI or disk error.
    #[error("{0}")]
    Failed(String),
}

impl From<PkiError> for RotateError {
    fn from(error: PkiError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Which of the two roots to drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootToDrop {
    /// Drop the old root, which finishes the rotation.
    Old,
    /// Drop the new root, which cancels the rotation.
    New,
}

/// Starts a rotation by adding a second trusted root.
pub(crate) async fn begin(state: &Arc<State>, mesh: &Mesh) -> Result<(), RotateError> {
    require_anchor(state)?;
    if roots(state).len() > 1 {
        return Err(RotateError::UnderWay);
    }
    match add_root(state, mesh).await {
        Ok(()) => {
            tracing::info!("another root is trusted: nodes renew their certificates under it");
            Ok(())
        }
        Err(error @ RotateError::Decree(ConfigChangeError::Store(_))) => Err(error),
        // Another anchor's change has arrived meanwhile, which invalidates this anchor's candidate.
        Err(_) if roots(state).len() > 1 => Err(RotateError::UnderWay),
        Err(error) => Err(error),
    }
}

async fn add_root(state: &Arc<State>, mesh: &Mesh) -> Result<(), RotateError> {
    // Reuse the candidate of an earlier attempt by any anchor: it may already be committed.
    let candidate = authority::candidate(state);
    let (root, made_for) = candidate.map_or_else(|| create_candidate(state), Ok)?;
    distribute_key(state, mesh, &root, made_for).await?;
    Ok(reconfigure::decide(state, mesh, ConfigAction::AddRoot(root)).await?)
}

/// Asks the other anchors to fetch the key, and requires a quorum. Each is first sent the configuration changes,
/// because it accepts the key only if its own anchor list and roots match the key's binding.
async fn distribute_key(state: &Arc<State>, mesh: &Mesh, root: &Bytes, made_for: Digest) -> Result<(), RotateError> {
    let anchors = state.roster().cluster().anchors.clone();
    let others = anchors.nodes.iter().filter(|anchor| **anchor != state.id());
    let asked = others.map(|anchor| {
        let root = root.clone();
        async move {
            if !reconfigure::send_changes(state, mesh, *anchor).await {
                return (*anchor, Err("it does not answer".to_owned()));
            }
            let request = Request::Prepare { root, made_for };
            (*anchor, rpc::ask::<()>(mesh, *anchor, &request).await)
        }
    });
    let (mut kept, mut why) = (1, Vec::new());
    for (anchor, answer) in join_all(asked).await {
        match answer {
            Ok(()) => kept += 1,
            Err(error) => why.push(format!("{anchor}: {error}")),
        }
    }
    if kept < anchors.majority() {
        let (anchors, why) = (anchors.nodes.len(), why.join("; "));
        return Err(RotateError::NotKept { kept, anchors, why });
    }
    Ok(())
}

/// Drops one of the two roots, and returns the members without a certificate from the other. Dropping the old root
/// fails if there are any, unless `force` is set.
pub(crate) async fn end(
    state: &Arc<State>,
    mesh: &Mesh,
    goes: RootToDrop,
    force: bool,
) -> Result<Vec<NodeId>, RotateError> {
    require_anchor(state)?;
    let roots = roots(state);
    let (gone, stays) = match (&roots[..], goes) {
        ([former, latter], RootToDrop::Old) => (former, latter),
        ([former, latter], RootToDrop::New) => (latter, former),
        _ => return Err(RotateError::NotUnderWay),
    };
    if authority::held(state, root_digest(stays)).is_none() {
        return Err(RotateError::NoKey);
    }
    let pending = certificates::members_without(state, stays);
    // Cancelling need not wait: nodes that already renewed return to the old root by themselves.
    if !(force || pending.is_empty() || goes == RootToDrop::New) {
        return Err(RotateError::Pending(pending));
    }
    match reconfigure::decide(state, mesh, ConfigAction::DropRoot(root_digest(gone))).await {
        // Another anchor has ended the rotation meanwhile.
        Err(ConfigChangeError::Illegal(InvalidChange::Roots)) => return Err(RotateError::NotUnderWay),
        dropped => dropped?,
    }
    tracing::info!(pending = pending.len(), "a root is not trusted any more");
    Ok(pending)
}

fn roots(state: &State) -> Vec<Bytes> {
    state.roster().config().roots().to_vec()
}

/// Creates a candidate CA and writes its key to disk.
fn create_candidate(state: &State) -> Result<(Bytes, Digest), RotateError> {
    let config = state.roster().config().clone();
    // A candidate must not be older than the trusted roots, even if this node's clock is behind.
    let before = config.roots().iter().filter_map(|root| pki::root_validity(root).ok());
    let latest = before.map(|(from, _)| from + BACKDATE).max().unwrap_or_default();
    let now = wallclock::since_epoch().max(latest);
    let made = Authority::create(config.cluster().id, NodeKey::generate(), now)?;
    let (certificate, made_for) = (made.certificate().clone(), authority::candidate_binding(&config));
    let files = AuthorityFiles {
        certificate: certificate.clone(),
        key: made.into_key(),
        made_for: Some(made_for),
    };
    authority::install(state, files).map_err(RotateError::Failed)?;
    Ok((certificate, made_for))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use futures::future::BoxFuture;

    use super::*;
    use crate::counter::Counter;
    use crate::mesh;
    use crate::service::{Config, Membership, join, setup};
    use crate::wire::Versions;

    async fn until(what: &str, mut holds: impl FnMut() -> bool) {
        let waits = async {
            while !holds() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let met = tokio::time::timeout(Duration::from_secs(30), waits).await;
        assert!(met.is_ok(), "timed out: {what}");
    }

    async fn started(config: &Config) -> Membership {
        let silent = |_: NodeId, _: Bytes| -> BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(std::future::ready(Ok(Bytes::new())))
        };
        Membership::start(config.clone(), Arc::new(silent)).await.unwrap()
    }

    /// Starts three anchors that all hold the CA key.
    async fn three_nodes() -> ([tempfile::TempDir; 3], [Membership; 3]) {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [one, two, three] = [0, 1, 2].map(|at: usize| Config {
            data: dirs[at].path().join("data"),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: Vec::new(),
            certificate_life: pki::LEAF_LIFETIME,
            intent: true,
            wire: Versions::SUPPORTED,
        });
        setup::init(&one, "one".parse().unwrap(), "lab".parse().unwrap(), None).unwrap();
        let a = started(&one).await;
        let mut further = Vec::new();
        for (config, name) in [(&two, "two"), (&three, "three")] {
            let token = a.create_token(1, Duration::from_secs(60)).await.unwrap();
            join(config, name.parse().unwrap(), &token).await.unwrap();
            further.push(started(config).await);
        }
        let [b, c]: [Membership; 2] = further.try_into().ok().unwrap();
        let all = [a, b, c];
        until("all nodes are anchors and hold the CA key", || {
            let ready = |peer: &Membership| {
                peer.anchors().anchors.len() == 3 && peer.0.mesh.peers().len() == 2 && keys(peer).len() == 1
            };
            all.iter().all(ready)
        })
        .await;
        (dirs, all)
    }

    /// The roots whose keys the peer holds.
    fn keys(peer: &Membership) -> Vec<Bytes> {
        let held = peer.0.state.authorities().into_iter();
        held.map(|kept| kept.authority.certificate().clone()).collect()
    }

    /// Stalls a peer's disk until the returned sender is dropped.
    async fn stall_disk(peer: &Membership) -> std::sync::mpsc::Sender<()> {
        let ((resume, resumed), (stall, stalled)) = (std::sync::mpsc::channel(), tokio::sync::oneshot::channel());
        let state = peer.0.state.clone();
        tokio::spawn(async move { state.disk.run(move |_| Ok((stall.send(()), resumed.recv()))).await });
        stalled.await.unwrap();
        resume
    }

    /// Two anchors stall between their promise and their accept.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn change_that_may_still_commit_is_not_reported_as_failed() {
        let (_dirs, [a, b, c]) = three_nodes().await;
        let (root, made_for) = create_candidate(&a.0.state).unwrap();
        distribute_key(&a.0.state, &a.0.mesh, &root, made_for).await.unwrap();
        let votes = async || {
            b.0.state
                .disk
                .run(|store| store.get("decrees", b"ledger"))
                .await
                .unwrap()
        };
        let (before, mut stalls) = (votes().await, vec![stall_disk(&c).await, stall_disk(&a).await]);
        let stall_after_promise = async {
            while votes().await == before {}
            stalls[1] = stall_disk(&b).await;
        };
        let deciding = reconfigure::decide(&a.0.state, &a.0.mesh, ConfigAction::AddRoot(root.clone()));
        let (outcome, ()) = tokio::join!(deciding, stall_after_promise);
        assert!(matches!(outcome, Err(ConfigChangeError::Undecided)), "{outcome:?}");
        drop(stalls);
        a.rotate_ca().await.unwrap();
        assert!(roots(&a.0.state).contains(&root));
    }

    /// Starts a command on `late`, and lets it propose only after `first` has changed the trusted roots.
    async fn overtaken<T>(late: &Membership, command: impl Future<Output = T>, first: impl Future) -> T {
        let (before, proposing) = (roots(&late.0.state), late.0.state.proposal_lock.lock().await);
        let overtake = async {
            first.await;
            until("the roots change", || roots(&late.0.state) != before).await;
            drop(proposing);
        };
        tokio::join!(biased; command, overtake).0
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn step_that_another_anchor_took_meanwhile_is_reported_as_taken() {
        let (_dirs, [a, _b, c]) = three_nodes().await;
        let begin = async || {
            let begun = overtaken(&c, c.rotate_ca(), a.rotate_ca()).await;
            assert!(matches!(begun, Ok(()) | Err(RotateError::UnderWay)), "{begun:?}");
            until("both anchors hold both keys", || {
                [&a, &c].iter().all(|peer| {
                    let roots = roots(&peer.0.state);
                    roots.len() == 2 && roots.iter().all(|root| keys(peer).contains(root))
                })
            })
            .await;
        };
        begin().await;
        let cancelled = overtaken(&c, c.cancel_ca_rotation(), a.cancel_ca_rotation()).await;
        assert!(cancelled.is_ok(), "{cancelled:?}");
        begin().await;
        let finished = overtaken(&c, c.finish_ca_rotation(true), a.cancel_ca_rotation()).await;
        assert!(matches!(finished, Err(RotateError::NotUnderWay)), "{finished:?}");
    }

    /// An anchor distributes a candidate key and is compromised before the root becomes trusted.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn candidate_known_to_removed_anchor_is_never_trusted() {
        let (_dirs, [a, b, c]) = three_nodes().await;
        let (root, made_for) = create_candidate(&a.0.state).unwrap();
        distribute_key(&a.0.state, &a.0.mesh, &root, made_for).await.unwrap();
        let candidate = |peer: &Membership| authority::candidate(&peer.0.state).map(|(root, _)| root);
        for peer in [&a, &b, &c] {
            assert_eq!(
                candidate(peer).as_ref(),
                Some(&root),
                "a rotation would use this candidate"
            );
        }
        until("b has completed the ledger handover", || {
            b.0.state.handover_version().is_some()
        })
        .await;
        b.remove_node("one").await.unwrap();
        until("b and c apply the removal", || {
            [&b, &c].iter().all(|peer| peer.anchors().anchors.len() == 2)
        })
        .await;
        assert_eq!((candidate(&b), candidate(&c)), (None, None));
        let late = reconfigure::decide(&c.0.state, &c.0.mesh, ConfigAction::AddRoot(root.clone())).await;
        assert!(matches!(late, Err(ConfigChangeError::Busy)), "{late:?}");
        b.rotate_ca().await.unwrap();
        until("both trust a different root and delete the candidate key", || {
            [&b, &c].iter().all(|peer| {
                let roots = peer.0.state.roster().config().roots().to_vec();
                roots.len() == 2 && !roots.contains(&root) && !keys(peer).contains(&root)
            })
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_rotations_agree_on_one_root() {
        let (_dirs, all) = three_nodes().await;
        let made = all.each_ref().map(|peer| create_candidate(&peer.0.state).unwrap());
        for (peer, (root, made_for)) in all.iter().zip(&made) {
            distribute_key(&peer.0.state, &peer.0.mesh, root, *made_for)
                .await
                .unwrap();
        }
        let candidates = all.each_ref().map(|peer| authority::candidate(&peer.0.state).unwrap());
        assert!(candidates.iter().all(|candidate| *candidate == candidates[0]));
        let [a, b, c] = &all;
        let begun = tokio::join!(a.rotate_ca(), b.rotate_ca(), c.rotate_ca());
        assert!(begun.0.is_ok() || begun.1.is_ok() || begun.2.is_ok(), "{begun:?}");
        until("one candidate is trusted and the other keys are deleted", || {
            all.iter().all(|peer| {
                let roots = peer.0.state.roster().config().roots().to_vec();
                let mut held = keys(peer);
                held.sort_by_key(|root| roots.iter().position(|trusted| trusted == root));
                roots.len() == 2 && held == roots
            })
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn root_not_yet_valid_is_not_a_candidate() {
        let (_dirs, [a, _b, _c]) = three_nodes().await;
        let config = a.0.state.roster().config().clone();
        let later = wallclock::since_epoch() + 3 * BACKDATE;
        let made = Authority::create(config.cluster().id, NodeKey::generate(), later).unwrap();
        let files = |made: &Authority, key: NodeKey| AuthorityFiles {
            certificate: made.certificate().clone(),
            key,
            made_for: Some(authority::candidate_binding(&config)),
        };
        let early = files(&made, made.key().clone());
        assert!(authority::install(&a.0.state, early).is_err());
        // Simulate a key that was stored before the clock was corrected.
        let state = &a.0.state;
        state
            .data_dir
            .store_authority(&files(&made, made.key().clone()))
            .unwrap();
        let pair = state.data_dir.node().unwrap().unwrap().authorities;
        let odd = files(&made, NodeKey::generate());
        let loaded = authority::load(
            &state.data_dir,
            config.cluster().id,
            pair.into_iter().chain([odd]).collect(),
        );
        let loaded = loaded.unwrap();
        assert_eq!(loaded.len(), 2, "the mismatched key is dropped");
        loaded.into_iter().for_each(|kept| state.add_authority(kept));
        assert_eq!(authority::candidate(state), None);
        a.rotate_ca().await.unwrap();
        assert!(!keys(&a).contains(made.certificate()));
    }

    /// The attacker holds the old root's key and has issued itself a certificate.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn dropping_stolen_root_disconnects_only_the_attacker() {
        let (_dirs, all) = three_nodes().await;
        let [a, b, c] = &all;
        let (key, cluster) = (NodeKey::generate(), a.cluster().id);
        let stolen = a.0.state.authorities().remove(0).authority;
        let certificate = stolen.issue(None, &key.public(), pki::LEAF_LIFETIME, wallclock::since_epoch());
        let certificate = certificate.unwrap();
        let settings = mesh::Settings {
            key: &key,
            certificate: &certificate,
            roots: pki::Roots::new(cluster, &[stolen.certificate().clone()]).unwrap(),
            listen: "127.0.0.1:0".parse().unwrap(),
            counters: Arc::default(),
            wire: Versions::SUPPORTED,
            agreed: 1,
        };
        let handlers = mesh::Handlers {
            answer: Arc::new(|_, _, _| Box::pin(std::future::ready(Ok(Bytes::new())))),
            join: Arc::new(|_| Box::pin(std::future::ready(()))),
        };
        let (events, _receiver) = tokio::sync::mpsc::channel(4096);
        let thief = Mesh::start(settings, handlers, events).unwrap();
        thief.set_members(BTreeMap::from([(a.id(), vec![a.0.mesh.local_addr().unwrap()])]));
        until("the attacker is connected", || a.0.mesh.is_connected(key.id())).await;

        b.rotate_ca().await.unwrap();
        until("all members have certificates from the new root", || {
            all.iter().all(|peer| {
                let ca = peer.ca();
                ca.roots.len() == 2 && ca.pending.is_empty()
            })
        })
        .await;
        assert!(a.0.mesh.is_connected(key.id()), "both roots are trusted");
        let before = a.0.state.counters.value(Counter::LinksDown);
        b.finish_ca_rotation(false).await.unwrap();
        until("the attacker is disconnected", || !a.0.mesh.is_connected(key.id())).await;
        assert!(a.0.mesh.is_connected(b.id()) && a.0.mesh.is_connected(c.id()));
        assert_eq!(
            a.0.state.counters.value(Counter::LinksDown),
            before + 1,
            "no other link went down"
        );
        thief.close().await;
    }
}
