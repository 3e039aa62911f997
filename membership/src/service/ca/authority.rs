//! Distributes the CA keys to new anchors and deletes them on former ones.
//!
//! CA keys are never logged. Their buffers are zeroized, except for copies inside the QUIC library.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use zeroize::{Zeroize as _, Zeroizing};

use crate::consensus::decree::{Act, ROOT_BYTES_MAX, Standing, root_digest};
use crate::id::{ClusterId, NodeId};
use crate::mesh::Mesh;
use crate::pki::identity::NodeKey;
use crate::pki::{self, Authority};
use crate::record::Digest;
use crate::service::rpc::{self, ANCHOR_DEADLINE, Request};
use crate::service::shared::state::{Kept, State, lock};
use crate::store::data_dir::{AuthorityFiles, Home, HomeError};
use crate::wallclock;

/// Upper bound on the encoded size of a key and its certificate.
const ANSWER_MAX: usize = 8 * 1024;

/// The issuing root, which is the most recently added one.
pub(crate) fn wanted(state: &State) -> Option<Bytes> {
    state.roster().standing().roots().last().cloned()
}

/// The CA that this node issues from: the newest trusted root whose key it holds.
pub(crate) fn issuing(state: &State) -> Option<Arc<Authority>> {
    let roots = state.roster().standing().roots().to_vec();
    roots.iter().rev().find_map(|root| held(state, root_digest(root)))
}

/// The CA with this root certificate, if this node holds its key.
pub(crate) fn held(state: &State, root: Digest) -> Option<Arc<Authority>> {
    kept(state, root).map(|kept| kept.authority)
}

fn kept(state: &State, root: Digest) -> Option<Kept> {
    let mut held = state.authorities().into_iter();
    held.find(|kept| root_digest(kept.authority.certificate()) == root)
}

/// Digest of the anchor list and the trusted roots, to which a candidate root is bound. A change to either invalidates
/// the candidate, because a former anchor may know its key.
pub(crate) fn occasion(standing: &Standing) -> Digest {
    let list = standing.lists().last().map_or(0, |list| list.version);
    let roots = standing.roots().iter().flat_map(|root| root_digest(root).0);
    Digest::of(&[b"fabric candidate\0", &list.to_be_bytes(), &roots.collect::<Vec<u8>>()])
}

/// Whether this node holds the root's key and the root is bound to this configuration's anchors and roots.
pub(crate) fn is_made_for(state: &State, root: &Bytes, standing: &Standing) -> bool {
    kept(state, root_digest(root)).is_some_and(|kept| kept.made_for == Some(occasion(standing)))
}

/// Loads the CAs found on disk. Deletes keys that do not match their certificate, and temporary files left by a crash.
pub(crate) fn load(home: &Home, cluster: ClusterId, files: Vec<AuthorityFiles>) -> Result<Vec<Kept>, HomeError> {
    home.drop_authority_drafts()?;
    let mut loaded = Vec::new();
    for files in files {
        if is_pair(&files) {
            loaded.push(ready(cluster, files));
        } else {
            tracing::warn!("a CA key does not match its certificate and was deleted");
            home.drop_authority(&files.certificate)?;
        }
    }
    Ok(loaded)
}

fn is_pair(files: &AuthorityFiles) -> bool {
    pki::root_key(&files.certificate).is_ok_and(|key| key == files.key.public())
}

fn ready(cluster: ClusterId, files: AuthorityFiles) -> Kept {
    Kept {
        made_for: files.made_for,
        authority: Arc::new(Authority::restore(cluster, files.key, files.certificate)),
    }
}

/// Encodes a CA key and its certificate for another anchor.
pub(crate) fn hand_over(state: &State, to: NodeId, root: Digest) -> Result<Bytes, String> {
    rpc::check_anchor(state, to)?;
    rpc::check_anchor(state, state.own())?;
    let authority = held(state, root).ok_or("the key of that root is not here")?;
    let pem = authority.key().to_pem().map_err(|error| error.to_string())?;
    // Allocate the maximum size up front: growing would leave an unwiped copy of the key.
    let mut answer = Zeroizing::new(vec![0; ANSWER_MAX]);
    let said = postcard::to_slice(&(pem.as_str(), &authority.certificate()[..]), &mut answer);
    let length = said.map_err(|error| error.to_string())?.len();
    answer.truncate(length);
    tracing::info!(node = %to, "the cluster's CA key was handed to an anchor");
    Ok(Bytes::from_owner(answer))
}

/// Fetches the issuing root's key from another anchor, unless this anchor already holds it.
pub(crate) async fn fetch(state: &State, mesh: &Mesh) -> Result<(), String> {
    let Some(root) = wanted(state) else { return Ok(()) };
    if held(state, root_digest(&root)).is_some() {
        return Ok(());
    }
    let anchors: Vec<NodeId> = state.roster().standing().seats().iter().map(|seat| seat.node).collect();
    let mut why = "there is no other anchor".to_owned();
    for anchor in anchors.into_iter().filter(|anchor| *anchor != state.own()) {
        match from(mesh, anchor, &root, None).await {
            Ok(files) => return keep(state, files),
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
    rpc::check_anchor(state, state.own())?;
    if root.len() > ROOT_BYTES_MAX {
        return Err(format!("a root certificate has at most {ROOT_BYTES_MAX} bytes"));
    }
    Fates::of(state).check(root, Some(made_for))?;
    if kept(state, root_digest(root)).is_some_and(|kept| kept.made_for == Some(made_for)) {
        return Ok(());
    }
    let files = from(mesh, from_whom, root, Some(made_for)).await?;
    keep(state, files)
}

/// Returns the candidate root of an unfinished rotation, begun on any anchor, and its binding. The lowest digest wins,
/// so anchors with the same candidates choose the same one. A candidate is kept until the anchors or roots change,
/// because it may have been committed without this node's knowledge.
pub(crate) fn candidate(state: &State) -> Option<(Bytes, Digest)> {
    let fates = Fates::of(state);
    let candidates = state.authorities().into_iter().filter_map(|kept| {
        let root = kept.authority.certificate().clone();
        let made_for = kept.made_for.filter(|_| fates.is_open(&root, kept.made_for))?;
        Some((root, made_for))
    });
    candidates.min_by_key(|(root, _)| root_digest(root))
}

/// The trusted and the dropped roots, which determine the CA keys to keep.
struct Fates {
    trusted: Vec<Bytes>,
    dropped: BTreeSet<Digest>,
    occasion: Digest,
}

impl Fates {
    fn of(state: &State) -> Self {
        let roster = state.roster();
        let steps = roster.decrees().steps().iter();
        let dropped = steps.filter_map(|step| match step.decree.act {
            Act::DropRoot(root) => Some(root),
            _ => None,
        });
        Self {
            trusted: roster.standing().roots().to_vec(),
            dropped: dropped.collect(),
            occasion: occasion(roster.standing()),
        }
    }

    /// Whether a root is still a valid candidate: bound to the current configuration, neither trusted nor dropped, not
    /// older than the trusted roots, and already valid even if its creator's clock was ahead.
    fn is_open(&self, root: &Bytes, made_for: Option<Digest>) -> bool {
        let from = |root: &Bytes| pki::root_validity(root).map_or(Duration::ZERO, |(from, _)| from);
        let latest = self.trusted.iter().map(from).max().unwrap_or_default();
        let good_by = latest.max(wallclock::since_epoch());
        made_for == Some(self.occasion)
            && !self.trusted.contains(root)
            && !self.dropped.contains(&root_digest(root))
            && (latest..=good_by).contains(&from(root))
    }

    fn counts(&self, root: &Bytes, made_for: Option<Digest>) -> bool {
        self.trusted.contains(root) || self.is_open(root, made_for)
    }

    fn check(&self, root: &Bytes, made_for: Option<Digest>) -> Result<(), String> {
        if self.counts(root, made_for) {
            return Ok(());
        }
        let why = "the anchors or the roots changed meanwhile, or the clocks of the anchors differ by a day: try again";
        Err(why.to_owned())
    }
}

/// Deletes the keys of roots that are neither trusted nor valid candidates.
pub(crate) fn tidy(state: &State) -> Result<(), String> {
    let _one_at_a_time = lock(&state.keeping);
    clear_out(state)
}

/// Called with [`State::keeping`] held.
fn clear_out(state: &State) -> Result<(), String> {
    let fates = Fates::of(state);
    for kept in state.authorities() {
        let root = kept.authority.certificate();
        if fates.counts(root, kept.made_for) {
            continue;
        }
        state.home.drop_authority(root).map_err(|error| error.to_string())?;
        state.keep_authorities(|other| other.certificate() != root);
        tracing::info!("the key of a root that is not trusted any more was deleted");
    }
    Ok(())
}

async fn from(mesh: &Mesh, anchor: NodeId, root: &Bytes, made_for: Option<Digest>) -> Result<AuthorityFiles, String> {
    let request = Request::Authority {
        root: root_digest(root),
    };
    let answer = rpc::call(mesh, anchor, &request, ANCHOR_DEADLINE).await?;
    let files = read(&answer, root).map(|files| AuthorityFiles { made_for, ..files });
    // This is the only reference to the buffer, so it can be wiped.
    if let Ok(mut answer) = answer.try_into_mut() {
        answer.zeroize();
    }
    files
}

pub(crate) fn read(answer: &[u8], root: &Bytes) -> Result<AuthorityFiles, String> {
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
pub(crate) fn keep(state: &State, files: AuthorityFiles) -> Result<(), String> {
    let _one_at_a_time = lock(&state.keeping);
    clear_out(state)?;
    Fates::of(state).check(&files.certificate, files.made_for)?;
    state.home.keep_authority(&files).map_err(|error| error.to_string())?;
    let cluster = state.roster().cluster().id;
    state.add_authority(ready(cluster, files));
    tracing::info!("this anchor holds the cluster's CA key");
    Ok(())
}

/// Deletes all CA keys. Called on nodes that are not anchors.
pub(crate) fn drop_all(state: &State) -> Result<(), String> {
    let _one_at_a_time = lock(&state.keeping);
    if state.authorities().is_empty() {
        return Ok(());
    }
    state.home.drop_authorities().map_err(|error| error.to_string())?;
    state.keep_authorities(|_| false);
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
            read(&answer(&good, &good), &root).unwrap().key.public(),
            good.key().public()
        );
        assert!(read(&answer(&other, &other), &root).is_err(), "different CA");
        assert!(read(&answer(&other, &good), &root).is_err(), "key of a different CA");
        let whole = answer(&good, &good);
        for length in 0..whole.len() {
            assert!(read(&whole[..length], &root).is_err(), "truncated to {length}");
        }
    }
}
