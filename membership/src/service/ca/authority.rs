//! Distributes the CA keys to new anchors and deletes them on former ones.
//!
//! CA keys are never logged. Their buffers are zeroized, except for copies inside the QUIC library.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use zeroize::{Zeroize as _, Zeroizing};

use crate::consensus::config_change::{ClusterConfig, ConfigAction, ROOT_BYTES_MAX, root_digest};
use crate::id::{ClusterId, NodeId};
use crate::mesh::Mesh;
use crate::pki::identity::NodeKey;
use crate::pki::{self, Authority};
use crate::record::Digest;
use crate::service::rpc::{self, ANCHOR_DEADLINE, Request};
use crate::service::shared::state::{State, StoredAuthority, lock};
use crate::store::data_dir::{AuthorityFiles, DataDir, DataDirError};
use crate::wallclock;

/// Upper bound on the encoded size of a key and its certificate.
const RESPONSE_MAX: usize = 8 * 1024;

/// The issuing root, which is the most recently added one.
pub(crate) fn issuing_root(state: &State) -> Option<Bytes> {
    state.roster().config().roots().last().cloned()
}

/// The CA that this node issues from: the newest trusted root whose key it holds.
pub(crate) fn issuing(state: &State) -> Option<Arc<Authority>> {
    let roots = state.roster().config().roots().to_vec();
    roots.iter().rev().find_map(|root| held(state, root_digest(root)))
}

/// The CA with this root certificate, if this node holds its key.
pub(crate) fn held(state: &State, root: Digest) -> Option<Arc<Authority>> {
    find_stored(state, root).map(|kept| kept.authority)
}

fn find_stored(state: &State, root: Digest) -> Option<StoredAuthority> {
    let mut held = state.authorities().into_iter();
    held.find(|kept| root_digest(kept.authority.certificate()) == root)
}

/// Digest of the anchor list and the trusted roots, to which a candidate root is bound. A change to either invalidates
/// the candidate, because a former anchor may know its key.
pub(crate) fn candidate_binding(config: &ClusterConfig) -> Digest {
    let list = config.lists().last().map_or(0, |list| list.version);
    let roots = config.roots().iter().flat_map(|root| root_digest(root).0);
    Digest::of(&[b"fabric candidate\0", &list.to_be_bytes(), &roots.collect::<Vec<u8>>()])
}

/// Whether this node holds the root's key and the root is bound to this configuration's anchors and roots.
pub(crate) fn is_bound_to(state: &State, root: &Bytes, config: &ClusterConfig) -> bool {
    find_stored(state, root_digest(root)).is_some_and(|kept| kept.binding == Some(candidate_binding(config)))
}

/// Loads the CAs found on disk. Deletes keys that do not match their certificate, and temporary files left by a crash.
pub(crate) fn load(
    data_dir: &DataDir,
    cluster: ClusterId,
    files: Vec<AuthorityFiles>,
) -> Result<Vec<StoredAuthority>, DataDirError> {
    data_dir.drop_authority_drafts()?;
    let mut loaded = Vec::new();
    for files in files {
        if key_matches_certificate(&files) {
            loaded.push(restore_stored(cluster, files));
        } else {
            tracing::warn!("a CA key does not match its certificate and was deleted");
            data_dir.drop_authority(&files.certificate)?;
        }
    }
    Ok(loaded)
}

fn key_matches_certificate(files: &AuthorityFiles) -> bool {
    pki::root_key(&files.certificate).is_ok_and(|key| key == files.key.public())
}

pub(crate) fn restore_stored(cluster: ClusterId, files: AuthorityFiles) -> StoredAuthority {
    StoredAuthority {
        binding: files.made_for,
        authority: Arc::new(Authority::restore(cluster, files.key, files.certificate)),
    }
}

/// Encodes a CA key and its certificate for another anchor.
pub(crate) fn hand_over(state: &State, to: NodeId, root: Digest) -> Result<Bytes, String> {
    rpc::check_anchor(state, to)?;
    rpc::check_anchor(state, state.id())?;
    let authority = held(state, root).ok_or("the key of that root is not here")?;
    let pem = authority.key().to_pem().map_err(|error| error.to_string())?;
    // Allocate the maximum size up front: growing would leave an unwiped copy of the key.
    let mut answer = Zeroizing::new(vec![0; RESPONSE_MAX]);
    let encoded = postcard::to_slice(&(pem.as_str(), &authority.certificate()[..]), &mut answer);
    let length = encoded.map_err(|error| error.to_string())?.len();
    answer.truncate(length);
    tracing::info!(node = %to, "the cluster's CA key was handed to an anchor");
    Ok(Bytes::from_owner(answer))
}

/// Fetches the issuing root's key from another anchor, unless this anchor already holds it.
pub(crate) async fn fetch(state: &State, mesh: &Mesh) -> Result<(), String> {
    let Some(root) = issuing_root(state) else { return Ok(()) };
    if held(state, root_digest(&root)).is_some() {
        return Ok(());
    }
    let anchors: Vec<NodeId> = state
        .roster()
        .config()
        .anchors()
        .iter()
        .map(|entry| entry.node)
        .collect();
    let mut why = "there is no other anchor".to_owned();
    for anchor in anchors.into_iter().filter(|anchor| *anchor != state.id()) {
        match fetch_from(mesh, anchor, &root, None).await {
            Ok(files) => return install(state, files),
            Err(error) => why = format!("{anchor}: {error}"),
        }
    }
    Err(why)
}

/// Fetches a candidate root's key from the anchor that is about to propose it, and syncs the key to disk.
pub(crate) async fn prepare(
    state: &State,
    mesh: &Mesh,
    from_whom: NodeId,
    root: &Bytes,
    made_for: Digest,
) -> Result<(), String> {
    rpc::check_anchor(state, from_whom)?;
    rpc::check_anchor(state, state.id())?;
    if root.len() > ROOT_BYTES_MAX {
        return Err(format!("a root certificate has at most {ROOT_BYTES_MAX} bytes"));
    }
    RootStatus::of(state).check(root, Some(made_for))?;
    if find_stored(state, root_digest(root)).is_some_and(|kept| kept.binding == Some(made_for)) {
        return Ok(());
    }
    let files = fetch_from(mesh, from_whom, root, Some(made_for)).await?;
    install(state, files)
}

/// Returns the candidate root of an unfinished rotation, begun on any anchor, and its binding. The lowest digest wins,
/// so anchors with the same candidates choose the same one. A candidate is kept until the anchors or roots change,
/// because it may have been committed without this node's knowledge.
pub(crate) fn candidate(state: &State) -> Option<(Bytes, Digest)> {
    let fates = RootStatus::of(state);
    let candidates = state.authorities().into_iter().filter_map(|kept| {
        let root = kept.authority.certificate().clone();
        let made_for = kept.binding.filter(|_| fates.is_candidate(&root, kept.binding))?;
        Some((root, made_for))
    });
    candidates.min_by_key(|(root, _)| root_digest(root))
}

/// The trusted and the dropped roots, which determine the CA keys to keep.
struct RootStatus {
    trusted: Vec<Bytes>,
    dropped: BTreeSet<Digest>,
    binding: Digest,
}

impl RootStatus {
    fn of(state: &State) -> Self {
        let roster = state.roster();
        let steps = roster.chain().changes().iter();
        let dropped = steps.filter_map(|step| match step.decree.act {
            ConfigAction::DropRoot(root) => Some(root),
            _ => None,
        });
        Self {
            trusted: roster.config().roots().to_vec(),
            dropped: dropped.collect(),
            binding: candidate_binding(roster.config()),
        }
    }

    /// Whether a root is still a valid candidate: bound to the current configuration, neither trusted nor dropped, not
    /// older than the trusted roots, and already valid even if its creator's clock was ahead.
    fn is_candidate(&self, root: &Bytes, made_for: Option<Digest>) -> bool {
        let from = |root: &Bytes| pki::root_validity(root).map_or(Duration::ZERO, |(from, _)| from);
        let latest = self.trusted.iter().map(from).max().unwrap_or_default();
        let good_by = latest.max(wallclock::since_epoch());
        made_for == Some(self.binding)
            && !self.trusted.contains(root)
            && !self.dropped.contains(&root_digest(root))
            && (latest..=good_by).contains(&from(root))
    }

    fn is_needed(&self, root: &Bytes, made_for: Option<Digest>) -> bool {
        self.trusted.contains(root) || self.is_candidate(root, made_for)
    }

    fn check(&self, root: &Bytes, made_for: Option<Digest>) -> Result<(), String> {
        if self.is_needed(root, made_for) {
            return Ok(());
        }
        let why = "the anchors or the roots changed meanwhile, or the clocks of the anchors differ by a day: try again";
        Err(why.to_owned())
    }
}

/// Deletes the keys of roots that are neither trusted nor valid candidates.
pub(crate) fn delete_obsolete_keys(state: &State) -> Result<(), String> {
    let _one_at_a_time = lock(&state.authority_lock);
    delete_obsolete_keys_locked(state)
}

/// Called with [`State::authority_lock`] held.
fn delete_obsolete_keys_locked(state: &State) -> Result<(), String> {
    let fates = RootStatus::of(state);
    for kept in state.authorities() {
        let root = kept.authority.certificate();
        if fates.is_needed(root, kept.binding) {
            continue;
        }
        state.data_dir.drop_authority(root).map_err(|error| error.to_string())?;
        state.retain_authorities(|other| other.certificate() != root);
        tracing::info!("the key of a root that is not trusted any more was deleted");
    }
    Ok(())
}

async fn fetch_from(
    mesh: &Mesh,
    anchor: NodeId,
    root: &Bytes,
    made_for: Option<Digest>,
) -> Result<AuthorityFiles, String> {
    let request = Request::Authority {
        root: root_digest(root),
    };
    let answer = rpc::call(mesh, anchor, &request, ANCHOR_DEADLINE).await?;
    let files = decode_response(&answer, root).map(|files| AuthorityFiles { made_for, ..files });
    // This is the only reference to the buffer, so it can be wiped.
    if let Ok(mut answer) = answer.try_into_mut() {
        answer.zeroize();
    }
    files
}

pub(crate) fn decode_response(answer: &[u8], root: &Bytes) -> Result<AuthorityFiles, String> {
    let unread = || "its answer cannot be read".to_owned();
    let (pem, certificate): (&str, &[u8]) = postcard::from_bytes(answer).map_err(|_| unread())?;
    let key = NodeKey::from_pem(pem).map_err(|_| unread())?;
    if certificate != &root[..] || pki::root_key(certificate).map_err(|error| error.to_string())? != key.public() {
        return Err("it returned the key of a different CA".to_owned());
    }
    Ok(AuthorityFiles {
        key,
        certificate: root.clone(),
        made_for: None,
    })
}

/// Writes a CA to disk, then starts using it. Deletes obsolete keys first to make room.
pub(crate) fn install(state: &State, files: AuthorityFiles) -> Result<(), String> {
    let _one_at_a_time = lock(&state.authority_lock);
    delete_obsolete_keys_locked(state)?;
    RootStatus::of(state).check(&files.certificate, files.made_for)?;
    state
        .data_dir
        .store_authority(&files)
        .map_err(|error| error.to_string())?;
    let cluster = state.roster().cluster().id;
    state.add_authority(restore_stored(cluster, files));
    tracing::info!("this anchor holds the cluster's CA key");
    Ok(())
}

/// Deletes all CA keys. Called on nodes that are not anchors.
pub(crate) fn delete_all_keys(state: &State) -> Result<(), String> {
    let _one_at_a_time = lock(&state.authority_lock);
    // A recovery may have made it one since the caller has checked.
    let is_anchor = state.roster().config().anchor(state.id()).is_some();
    if state.authorities().is_empty() || is_anchor && !state.is_removed() {
        return Ok(());
    }
    state.data_dir.drop_authorities().map_err(|error| error.to_string())?;
    state.retain_authorities(|_| false);
    tracing::info!("this node is no longer an anchor; the cluster's CA key was deleted");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetched_key_must_match_requested_root() {
        let now = Duration::from_secs(1_800_000_000);
        let made = |seed: u8| {
            Authority::create(ClusterId::from_random([1; 16]), NodeKey::from_seed(&[seed; 32]), now).unwrap()
        };
        let (good, other) = (made(1), made(2));
        let answer = |key: &Authority, certificate: &Authority| {
            let pem = key.key().to_pem().unwrap();
            postcard::to_stdvec(&(pem.as_str(), &certificate.certificate()[..])).unwrap()
        };
        let root = good.certificate().clone();
        assert_eq!(
            decode_response(&answer(&good, &good), &root).unwrap().key.public(),
            good.key().public()
        );
        assert!(decode_response(&answer(&other, &other), &root).is_err(), "different CA");
        assert!(
            decode_response(&answer(&other, &good), &root).is_err(),
            "key of a different CA"
        );
        let whole = answer(&good, &good);
        for length in 0..whole.len() {
            assert!(
                decode_response(&whole[..length], &root).is_err(),
                "truncated to {length}"
            );
        }
    }
}
