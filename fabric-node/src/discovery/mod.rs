//! Optional peer discovery through an existing etcd, for members whose addresses have changed. A running node registers
//! its addresses there, and passes those of the others to the mesh as hints.
//!
//! etcd is not trusted: peers authenticate each other, so a false entry only causes a failed connection attempt. Nor is
//! it required: if it fails, the node runs as it would without it.
//!
//! | module | content |
//! |---|---|
//! | `entry` | **start here**: keys and values in etcd |
//! | `address_book` | the bounded address book built from the entries |
//! | `attempts` | server failover, backoff and error reporting |
//! | `session` | the I/O with one server |

mod address_book;
mod attempts;
mod entry;
mod session;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use membership::id::{ClusterId, NodeId};
use membership::token::Token;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::address_book::AddressBook;
use self::attempts::Attempts;
use self::entry::KeyPrefix;
use crate::api::types::Alarm;
use crate::config::Etcd;
use crate::tasks::Tasks;

/// Timeout, over all servers, for looking up an anchor's addresses.
const SEEDS_DEADLINE: Duration = Duration::from_secs(20);

/// The identity and addresses that this node registers.
#[derive(Debug, Clone)]
pub(crate) struct Registration {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// In order of preference.
    pub(crate) addresses: Vec<SocketAddr>,
}

/// A callback that replaces the mesh's address hints.
type HintSink = dyn Fn(BTreeMap<NodeId, Vec<SocketAddr>>) + Send + Sync;

/// Fuzz target: decodes arbitrary bytes as an entry's value.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_entry(bytes: &[u8]) {
    if let Ok(addresses) = entry::decode(bytes) {
        let again = entry::decode(entry::encode(&addresses).as_bytes());
        assert_eq!(again, Ok(addresses));
    }
}

/// Spawns the task that registers this node in etcd and passes on the other nodes' addresses. Returns a
/// channel with its current alarms.
pub(crate) fn start(
    etcd: Option<Etcd>,
    own: Registration,
    hint: Arc<HintSink>,
    tasks: &Tasks,
) -> watch::Receiver<Vec<Alarm>> {
    let (alarms, receiver) = watch::channel(Vec::new());
    if let Some(etcd) = etcd {
        let follower = Arc::new(Discoverer {
            prefix: KeyPrefix::new(&etcd.prefix, own.cluster),
            attempts: Mutex::new(Attempts::new(etcd.servers.len(), &mut rand::rng())),
            book: Mutex::default(),
            etcd,
            registration: own,
            hint,
            alarms,
        });
        tasks.spawn("etcd discovery", run(follower));
    }
    receiver
}

/// State that is shared by successive sessions.
struct Discoverer {
    etcd: Etcd,
    prefix: KeyPrefix,
    registration: Registration,
    hint: Arc<HintSink>,
    attempts: Mutex<Attempts>,
    book: Mutex<AddressBook>,
    alarms: watch::Sender<Vec<Alarm>>,
}

async fn run(follower: Arc<Discoverer>) {
    loop {
        let server = follower.attempts().server();
        // In a task of its own, a panic in the etcd client ends only this session.
        let session = AbortOnDropHandle::new(tokio::spawn(session::run(follower.clone(), server)));
        let why = session
            .await
            .unwrap_or_else(|error| format!("the client failed: {error}"));
        let why = format!("{}: {why}", follower.etcd.servers[server].url());
        let failed = follower
            .attempts()
            .failed(why.clone(), Instant::now().into_std(), &mut rand::rng());
        follower.update_alarms();
        if failed.log {
            tracing::warn!("etcd is unavailable, continuing without it: {why}");
        } else {
            tracing::debug!("no session with etcd: {why}");
        }
        sleep(failed.wait).await;
    }
}

impl Discoverer {
    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a session is established: this node is registered and all entries have been read.
    fn connected(&self, book: &AddressBook) {
        self.attempts().connected(Instant::now().into_std());
        self.publish_hints(book);
    }

    /// Passes the current entries to the mesh and updates the alarms.
    fn publish_hints(&self, book: &AddressBook) {
        (self.hint)(book.hints());
        *self.book.lock().unwrap_or_else(PoisonError::into_inner) = book.clone();
        self.update_alarms();
    }

    fn update_alarms(&self) {
        let alarm = |name: &str, message: String| Alarm {
            name: name.to_owned(),
            message,
        };
        let problem = self.attempts().problem().map(|why| {
            let words = format!(
                "etcd is unavailable ({why}): members whose addresses change may not be rediscovered; check \
                 [discovery] and etcd"
            );
            alarm("etcd-unreachable", words)
        });
        let odd = self
            .book
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .describe_invalid();
        let odd = odd.map(|odd| {
            let words = format!(
                "etcd has invalid entries under {}: {odd}; delete them",
                self.prefix.as_str()
            );
            alarm("etcd-entries", words)
        });
        let all: Vec<_> = problem.into_iter().chain(odd).collect();
        self.alarms.send_if_modified(|current| {
            let changed = *current != all;
            *current = all;
            changed
        });
    }
}

/// Replaces a join token's seeds with its anchor's addresses from etcd. This is safe: the token's secret is sent only
/// to a peer that authenticates as that anchor under the root certificate named in the token.
pub(crate) async fn reseed(etcd: &Etcd, mut token: Token) -> Result<Token, String> {
    let key = KeyPrefix::new(&etcd.prefix, token.cluster).key(token.anchor);
    let mut reasons = Vec::new();
    let all = async {
        for server in &etcd.servers {
            match session::find(etcd, server, key.clone()).await {
                Ok(found) => return found,
                Err(why) => reasons.push(format!("{}: {why}", server.url())),
            }
        }
        None
    };
    let found = timeout(SEEDS_DEADLINE, all).await.unwrap_or_default();
    let Some(found) = found else {
        reasons.push(format!("etcd does not know where node {} is", token.anchor));
        return Err(reasons.join("; "));
    };
    token.seeds = entry::decode(&found).map_err(|why| format!("etcd holds {key}, but {why}"))?;
    Ok(token)
}
