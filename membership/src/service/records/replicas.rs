//! Waits until other nodes have synced a write to disk.

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::id::NodeId;
use crate::mesh::Mesh;
use crate::record::{Dot, Key};
use crate::replica::Replica;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::{Command, State};
use crate::service::{Mark, Membership};

/// The first wire version that supports this request.
const MIN_WIRE_VERSION: u16 = 2;
/// How long a peer waits for the write to arrive. After that, other peers are asked too.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Allowance for the network round trip.
const RTT_ALLOWANCE: Duration = Duration::from_secs(1);
/// Delay before a peer is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum request size in bytes. Decoded, it is several times larger and stays in memory until the peer replies.
const REQUEST_MAX: usize = 64 * 1024;
/// Upper bound on the bytes before the marks: the request tag and the number of marks.
const REQUEST_HEADER_MAX: usize = 8;
/// Number of extra peers asked in parallel. Asking all peers would make each of them sync its disk.
const EXTRA_PEERS: usize = 2;

/// The peers, grouped by whether they can confirm that a write is on their disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaPeers {
    /// Peers that support confirmations.
    pub able: Vec<NodeId>,
    /// Peers with which the common wire version is too old.
    pub too_old: Vec<NodeId>,
}

impl Mark {
    /// Whether the replica contains the write that this mark identifies.
    pub(crate) fn is_held(&self, replica: &Replica) -> bool {
        match self {
            Self::Facts {
                origin,
                scope,
                epoch,
                seq,
            } => replica.has_facts(scope, *origin, *epoch, *seq),
            Self::Intents { scope, versions } => {
                versions.iter().all(|(key, dot)| replica.has_version(scope, key, *dot))
            }
        }
    }
}

impl Membership {
    /// The peers that [`Self::replicated`] can count, whether connected or not.
    #[must_use]
    pub fn replica_peers(&self) -> ReplicaPeers {
        replica_peers(&self.0.state)
    }

    /// Waits until `wanted` peers have these writes, or versions that supersede them, on disk. Returns the number of
    /// confirmations, which is lower if `wait` expires.
    pub async fn replicated(&self, marks: &[Mark], wanted: usize, wait: Duration) -> usize {
        let (mut have, requests) = (0, requests(marks));
        let (state, mesh) = (&self.0.state, &self.0.mesh);
        // On timeout, return the confirmations received so far.
        let _late = timeout(wait, collect_confirmations(state, mesh, &requests, wanted, &mut have)).await;
        have
    }
}

/// Splits the marks into requests within the size limit.
fn requests(marks: &[Mark]) -> Vec<Request> {
    let (mut requests, mut part, mut bytes) = (Vec::new(), Vec::new(), REQUEST_HEADER_MAX);
    for mark in marks.iter().flat_map(split_mark) {
        // Serializing a mark cannot fail.
        let more = postcard::to_stdvec(&mark).map_or(0, |mark| mark.len());
        if bytes + more > REQUEST_MAX {
            requests.push(Request::Keep(std::mem::take(&mut part)));
            bytes = REQUEST_HEADER_MAX;
        }
        bytes += more;
        part.push(mark);
    }
    if !part.is_empty() {
        requests.push(Request::Keep(part));
    }
    requests
}

/// Splits a mark into one mark per version.
fn split_mark(mark: &Mark) -> Vec<Mark> {
    match mark {
        Mark::Facts { .. } => vec![mark.clone()],
        Mark::Intents { scope, versions } => {
            let one = |version: &(Key, Dot)| Mark::Intents {
                scope: scope.clone(),
                versions: vec![version.clone()],
            };
            versions.iter().map(one).collect()
        }
    }
}

fn replica_peers(state: &State) -> ReplicaPeers {
    let roster = state.roster();
    let (agreed, mut keepers) = (roster.config().wire(), ReplicaPeers::default());
    for member in roster.members(&Default::default()) {
        let (min, max) = member.record.wire;
        let common = state.wire.max().min(max);
        match member.id == state.id() {
            true => {}
            false if common >= MIN_WIRE_VERSION.max(min).max(agreed) => keepers.able.push(member.id),
            false => keepers.too_old.push(member.id),
        }
    }
    keepers
}

async fn collect_confirmations(state: &State, mesh: &Mesh, requests: &[Request], wanted: usize, have: &mut usize) {
    // Each peer with the number of requests that it has confirmed.
    let mut waiting: VecDeque<(NodeId, usize)> = replica_peers(state).able.into_iter().map(|node| (node, 0)).collect();
    let mut asked = FuturesUnordered::new();
    while *have < wanted {
        while asked.len() < wanted - *have + EXTRA_PEERS
            && let Some((node, kept)) = waiting.pop_front()
        {
            asked.push(ask(mesh, node, requests, kept));
        }
        match asked.next().await {
            Some((_, kept)) if kept == requests.len() => *have += 1,
            Some(rest) => waiting.push_back(rest),
            None => return,
        }
    }
}

/// Sends the requests in order from index `kept`, until one is not confirmed. Returns the total number confirmed.
async fn ask(mesh: &Mesh, node: NodeId, requests: &[Request], mut kept: usize) -> (NodeId, usize) {
    while let Some(request) = requests.get(kept) {
        let keeps = rpc::ask_with_timeout(mesh, node, request, CONFIRM_TIMEOUT + RTT_ALLOWANCE).await;
        let keeps = keeps.unwrap_or_else(|why| {
            tracing::debug!(%node, why, "no confirmation that the peer stored a write");
            false
        });
        if !keeps {
            sleep(RETRY_INTERVAL).await;
            break;
        }
        kept += 1;
    }
    (node, kept)
}

/// Handles a confirmation request of size `bytes`. Waits briefly for the writes, and returns whether they are on disk.
pub(crate) async fn handle_request(state: &State, bytes: usize, marks: Vec<Mark>) -> Result<bool, String> {
    let is_empty = |mark: &Mark| matches!(mark, Mark::Intents { versions, .. } if versions.is_empty());
    if bytes > REQUEST_MAX || marks.is_empty() || marks.iter().any(is_empty) {
        return Err(format!("1 to {REQUEST_MAX} bytes of writes can be asked for at once"));
    }
    Ok(timeout(CONFIRM_TIMEOUT, wait_until_durable(state, marks))
        .await
        .unwrap_or(false))
}

async fn wait_until_durable(state: &State, mut marks: Vec<Mark>) -> bool {
    let mut changes = state.changes.subscribe();
    while !is_all_held(&mut marks, state.core().replica()) {
        if let Err(RecvError::Closed) = changes.recv().await {
            return false;
        }
    }
    // A write in the replica may not be queued for the disk yet. An empty command to the engine acts as a barrier.
    let (done, handed) = oneshot::channel();
    let sent = state.commands.send(Command::Local(Vec::new(), done)).await;
    sent.is_ok() && handed.await.is_ok() && state.disk.commit(Vec::new()).await.is_ok()
}

/// Pops received writes off the end of `marks` and returns whether none remain. Each change thus costs one failed
/// lookup, however large the request is.
fn is_all_held(marks: &mut Vec<Mark>, replica: &Replica) -> bool {
    let is_held = |mark: &mut Mark| match mark {
        Mark::Facts { .. } => mark.is_held(replica),
        Mark::Intents { scope, versions } => {
            while versions
                .pop_if(|(key, dot)| replica.has_version(scope, key, *dot))
                .is_some()
            {}
            versions.is_empty()
        }
    };
    while marks.pop_if(is_held).is_some() {}
    marks.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::domain;

    #[test]
    fn many_marks_are_split_into_several_requests() {
        let writer = NodeId::of_key(&[1; 32]);
        let version = |counter| {
            (
                Key::new("Endpoint", &format!("{counter:0>200}")),
                Dot { writer, counter },
            )
        };
        let versions: Vec<_> = (0..1_000).map(version).collect();
        let marks = [domain("red"), domain("blue")].map(|scope| Mark::Intents {
            scope,
            versions: versions.clone(),
        });
        let requests = requests(&marks);
        let bytes = requests
            .iter()
            .map(|request| postcard::to_stdvec(request).unwrap().len());
        assert!(bytes.clone().all(|bytes| bytes <= REQUEST_MAX) && bytes.len() < 10);
        let asked = requests.iter().flat_map(|request| match request {
            Request::Keep(marks) => marks.clone(),
            other => panic!("{other:?}"),
        });
        assert!(asked.eq(marks.iter().flat_map(split_mark)));
    }
}
