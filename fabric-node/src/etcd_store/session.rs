//! Sessions with etcd. A session uses one server and one lease, and any error ends it. The next one reads everything
//! again, which also recovers from a compacted watch, a write with an unknown outcome and a restored snapshot.

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_client::{Client, KvClient};
use membership::service::Membership;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::follow::Follower;
use super::keys::{Keys, RESPONSE_MAX};
use super::lock::LockQueue;
use super::mirror::{self, Index};
use crate::config::Etcd;
use crate::etcd::{SessionError, connect, renew, with_timeout};
use crate::packages::Packages;

/// How long the locks of a failed node remain, in seconds.
const LEASE_S: i64 = 10;
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between attempts once all servers have failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause before that.
const FAILOVER_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) enum State {
    Connecting,
    Ready(Arc<Session>),
    /// Every server has failed since the last session was ready. Holds the last error.
    Unavailable(String),
}

impl State {
    /// Whether a write can proceed or fail without waiting.
    pub(super) fn is_settled(&self) -> bool {
        match self {
            Self::Connecting => false,
            Self::Ready(session) => !session.ended.is_cancelled(),
            Self::Unavailable(_) => true,
        }
    }
}

pub(super) struct Session {
    pub(super) membership: Membership,
    pub(super) packages: Packages,
    pub(super) kv: KvClient,
    pub(super) keys: Keys,
    pub(super) lease: i64,
    pub(super) next_lock: AtomicU64,
    /// The locks in etcd. The replica has every write that precedes this state, except those of this session's locks.
    pub(super) locks: watch::Sender<LockQueue>,
    pub(super) index: Index,
    ended: CancellationToken,
    cause: OnceLock<String>,
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Session({:x})", self.lease)
    }
}

impl Session {
    /// Runs a step of the session. If it fails, the session ends. An error is the reason why the session ended.
    pub(super) async fn attempt<T>(&self, step: impl Future<Output = Result<T, SessionError>>) -> Result<T, String> {
        match self.ended.run_until_cancelled(step).await {
            Some(Ok(value)) => Ok(value),
            Some(Err(error)) => Err(self.end(error)),
            None => Err(self.end(SessionError::Ended)),
        }
    }

    /// Ends the session, and returns the first reason given.
    pub(super) fn end(&self, error: impl ToString) -> String {
        let cause = self.cause.get_or_init(|| error.to_string()).clone();
        self.ended.cancel();
        cause
    }
}

/// Keeps a session open, with one server after the other.
pub(super) async fn run(etcd: Arc<Etcd>, membership: Membership, packages: Packages, state: watch::Sender<State>) {
    let connector = Connector {
        etcd: etcd.clone(),
        membership,
        packages,
        state: state.clone(),
        lease: watch::Sender::new(None),
    };
    let (servers, mut failures) = (etcd.servers.len(), 0);
    for server in (0..servers).cycle().skip(rand::random_range(0..servers)) {
        // In a task of its own, a panic in the etcd client ends only this session.
        let session = AbortOnDropHandle::new(tokio::spawn(connector.clone().serve(server))).await;
        let cause = match session {
            Ok(Err(error)) => error.explain(&etcd),
            Err(error) => format!("the client failed: {error}"),
        };
        let cause = format!("{}: {cause}", etcd.servers[server].url());
        if matches!(*state.borrow(), State::Ready(_)) {
            tracing::info!("the session with etcd ended: {cause}");
            state.send_replace(State::Connecting);
            failures = 0;
        } else {
            failures += 1;
        }
        if failures == servers {
            tracing::warn!("etcd is unavailable, so this node cannot change objects: {cause}");
        }
        if failures >= servers {
            state.send_replace(State::Unavailable(cause));
        }
        sleep(if failures >= servers {
            RETRY_PAUSE
        } else {
            FAILOVER_PAUSE
        })
        .await;
    }
}

/// What successive sessions share.
#[derive(Clone)]
struct Connector {
    etcd: Arc<Etcd>,
    membership: Membership,
    packages: Packages,
    state: watch::Sender<State>,
    /// The latest session's lease.
    lease: watch::Sender<Option<i64>>,
}

impl Connector {
    async fn serve(self, server: usize) -> Result<Infallible, SessionError> {
        let mut client = connect(&self.etcd, &self.etcd.servers[server]).await?;
        let previous = *self.lease.borrow();
        if let Some(lease) = previous {
            // This frees the previous session's locks early. The lease may already have expired.
            if let Err(error @ SessionError::Timeout) = with_timeout(client.lease_revoke(lease)).await {
                return Err(error);
            }
        }
        let lease = with_timeout(client.lease_grant(LEASE_S, None)).await?.id();
        self.lease.send_replace(Some(lease));
        let session = Arc::new(Session {
            keys: Keys::new(&self.etcd.prefix, &self.membership.cluster().id.to_string()),
            kv: client.kv_client().max_decoding_message_size(RESPONSE_MAX),
            membership: self.membership,
            packages: self.packages,
            lease,
            next_lock: AtomicU64::new(0),
            locks: watch::Sender::default(),
            index: Index::default(),
            ended: CancellationToken::new(),
            cause: OnceLock::new(),
        });
        let _end_on_panic = session.ended.clone().drop_guard();
        let announce = || {
            tracing::info!(server = %self.etcd.servers[server].url(), "objects are stored in etcd");
            self.state.send_replace(State::Ready(session.clone()));
        };
        let replicate = async {
            let follower = Follower::start(&session, &client).await?;
            tokio::try_join!(follower.run(), mirror::run(&session, announce))
        };
        let all = async { tokio::try_join!(keep_alive(client.clone(), lease), replicate) };
        let Err(cause) = session.attempt(all).await;
        Err(SessionError::Other(cause))
    }
}

async fn keep_alive(mut client: Client, lease: i64) -> Result<Infallible, SessionError> {
    loop {
        sleep(RENEW_INTERVAL).await;
        renew(&mut client, lease).await?;
    }
}
