//! Finding members that are not where their records say, by an etcd that is there anyway: this node keeps its addresses
//! there while it runs, and hands what others keep there to the mesh as hints. Refuses to trust etcd: it cannot do more
//! than have this node dial in vain, because who answers has to prove to be the member. Refuses to be needed: whatever etcd
//! does, the node runs as without it.
//!
//! | module | what |
//! |---|---|
//! | `entry` | **start here**: keys and values in etcd |
//! | `book` | what etcd says, bounded, as hints |
//! | `attempts` | which server is asked, when again, and what an operator is told |
//! | `session` | the shell: what is asked of one server |

mod attempts;
mod book;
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
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::attempts::Attempts;
use self::book::Book;
use self::entry::Folder;
use crate::api::types::Alarm;
use crate::config::Etcd;

/// How long all servers together may take to say where an anchor is.
const SEEDS_DEADLINE: Duration = Duration::from_secs(20);

/// Who this node is, and where.
#[derive(Debug, Clone)]
pub(crate) struct Own {
    /// Its cluster.
    pub(crate) cluster: ClusterId,
    /// Its id.
    pub(crate) node: NodeId,
    /// Where others reach it, best first.
    pub(crate) addresses: Vec<SocketAddr>,
}

/// Takes where members may be, in place of what it was told before.
type Hint = dyn Fn(BTreeMap<NodeId, Vec<SocketAddr>>) + Send + Sync;

/// Reads a value of any bytes, for fuzzers.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn read_entry(bytes: &[u8]) {
    if let Ok(addresses) = entry::read(bytes) {
        let again = entry::read(entry::write(&addresses).as_bytes());
        assert_eq!(again, Ok(addresses));
    }
}

/// Keeps this node's addresses in etcd and hands on those of others, until `stop`. Answers with what an operator should
/// know, as it changes.
pub(crate) fn start(
    etcd: Option<Etcd>,
    own: Own,
    hint: Arc<Hint>,
    stop: CancellationToken,
) -> watch::Receiver<Vec<Alarm>> {
    let (alarms, receiver) = watch::channel(Vec::new());
    if let Some(etcd) = etcd {
        let follower = Arc::new(Follower {
            folder: Folder::of(&etcd.prefix, own.cluster),
            attempts: Mutex::new(Attempts::new(etcd.servers.len(), &mut rand::rng())),
            book: Mutex::default(),
            etcd,
            own,
            hint,
            alarms,
        });
        tokio::spawn(async move { stop.run_until_cancelled(follow(follower)).await });
    }
    receiver
}

/// What the sessions with one server after the other have in common.
struct Follower {
    etcd: Etcd,
    folder: Folder,
    own: Own,
    hint: Arc<Hint>,
    attempts: Mutex<Attempts>,
    book: Mutex<Book>,
    alarms: watch::Sender<Vec<Alarm>>,
}

async fn follow(follower: Arc<Follower>) {
    loop {
        let server = follower.attempts().server();
        // A task of its own: a defect of the client ends the session and not the search.
        let session = AbortOnDropHandle::new(tokio::spawn(session::run(follower.clone(), server)));
        let why = session
            .await
            .unwrap_or_else(|error| format!("the client failed: {error}"));
        let why = format!("{}: {why}", follower.etcd.servers[server].url());
        let failed = follower
            .attempts()
            .failed(why.clone(), Instant::now().into_std(), &mut rand::rng());
        follower.tell();
        if failed.log {
            tracing::warn!("etcd is unavailable, continuing without it: {why}");
        } else {
            tracing::debug!("no session with etcd: {why}");
        }
        sleep(failed.wait).await;
    }
}

impl Follower {
    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A session stands: this node is registered, and this is what all others say.
    fn stands(&self, book: &Book) {
        self.attempts().stands(Instant::now().into_std());
        self.heard(book);
    }

    /// Takes what etcd says now.
    fn heard(&self, book: &Book) {
        (self.hint)(book.hints());
        *self.book.lock().unwrap_or_else(PoisonError::into_inner) = book.clone();
        self.tell();
    }

    fn tell(&self) {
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
        let odd = self.book.lock().unwrap_or_else(PoisonError::into_inner).odd();
        let odd = odd.map(|odd| {
            let words = format!(
                "etcd has invalid entries under {}: {odd}; delete them",
                self.folder.path()
            );
            alarm("etcd-entries", words)
        });
        let all: Vec<_> = problem.into_iter().chain(odd).collect();
        self.alarms.send_if_modified(|told| {
            let changed = *told != all;
            *told = all;
            changed
        });
    }
}

/// The token, with the places where etcd says that its anchor is for seeds. Whoever is there gets the token's secret only
/// after proving to be that anchor, by the root that the token names.
pub(crate) async fn reseed(etcd: &Etcd, mut token: Token) -> Result<Token, String> {
    let key = Folder::of(&etcd.prefix, token.cluster).key(token.anchor);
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
    token.seeds = entry::read(&found).map_err(|why| format!("etcd holds {key}, but {why}"))?;
    Ok(token)
}
