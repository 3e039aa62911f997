//! A session with one etcd server: registers this node under a lease, reads all entries, then renews the lease and
//! watches for changes. Every request times out after [`REQUEST_TIMEOUT`], and any error ends the session.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{
    Certificate, Client, ConnectOptions, EventType, GetOptions, Identity, PutOptions, TlsOptions, WatchOptions,
    WatchResponse, WatchStream,
};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::address_book::{AddressBook, NODES_MAX};
use super::entry::{self, KeyPrefix};
use super::{Discoverer, Registration};
use crate::config::{Etcd, Server};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an entry outlives its node, in seconds.
const LEASE_S: i64 = 60;
/// How often the lease is renewed and, if necessary, all entries are read again.
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// Pause between two watch messages, which limits the cost of a flood. etcd batches the events that queue up.
const WATCH_PAUSE: Duration = Duration::from_millis(20);
/// Size limit of a watch message, in bytes. It fits all entries of a cluster.
const MESSAGE_MAX: usize = 1024 * 1024;
/// Length limit of an error message from a server, in characters.
const ERROR_LEN_MAX: usize = 200;

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionError {
    /// A configured file could not be read.
    #[error("{0}: {1}")]
    File(PathBuf, io::Error),
    /// A server or transport error.
    #[error("{}", describe_error(.0))]
    Etcd(#[from] etcd_client::Error),
    #[error("no answer within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    /// The server closed a stream.
    #[error("it ended the session")]
    Ended,
    /// The server refused or cancelled the watch.
    #[error("it ended the watch")]
    WatchCancelled,
    #[error("it let this node's lease expire")]
    LeaseExpired,
    #[error("another client changed or deleted this node's entry")]
    Overwritten,
}

/// Runs a session until it fails, and returns the reason.
pub(super) async fn run(follower: Arc<Discoverer>, server: usize) -> String {
    let Err(error) = serve(&follower, &follower.etcd.servers[server]).await;
    let words = error.to_string();
    let shows_certificate = follower.etcd.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
    if shows_certificate && is_connection_closed(&words) {
        return format!("{words}: does it refuse this node's certificate?");
    }
    words
}

/// Whether the error is a closed connection. A TLS 1.3 client completes its handshake before the server checks its
/// certificate, so a rejected certificate may appear as a closed connection instead of a TLS alert.
fn is_connection_closed(words: &str) -> bool {
    ["connection closed", "roken pipe", "onnection reset"]
        .iter()
        .any(|end| words.contains(end))
}

async fn serve(follower: &Discoverer, server: &Server) -> Result<Infallible, SessionError> {
    let Discoverer {
        prefix: folder,
        registration: own,
        ..
    } = follower;
    let mut client = connect(&follower.etcd, server).await?;
    let lease = with_timeout(client.lease_grant(LEASE_S, None)).await?.id();
    let options = PutOptions::new().with_lease(lease);
    with_timeout(client.put(folder.key(own.node), entry::encode(&own.addresses), Some(options))).await?;
    let (mut book, revision) = read_all(&mut client, folder).await?;
    let options = WatchOptions::new().with_prefix().with_start_revision(revision + 1);
    let mut watcher = client.watch_client().max_decoding_message_size(MESSAGE_MAX);
    let mut watch: WatchStream = with_timeout(watcher.watch(folder.as_str(), Some(options))).await?;

    follower.connected(&book);

    let mut beats = interval(RENEW_INTERVAL);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = beats.tick() => {
                renew(&mut client, lease).await?;
                // The watch may replay events that this read includes, which is harmless.
                if book.is_outdated() {
                    (book, _) = read_all(&mut client, folder).await?;
                    follower.publish_hints(&book);
                }
            }
            response = watch.message() => {
                let response = response?.ok_or(SessionError::Ended)?;
                if apply_events(&mut book, folder, own, &response)? {
                    follower.publish_hints(&book);
                }
                sleep(WATCH_PAUSE).await;
            }
        }
    }
}

/// Reads one key from a server.
pub(super) async fn find(etcd: &Etcd, server: &Server, key: String) -> Result<Option<Vec<u8>>, SessionError> {
    let mut client = connect(etcd, server).await?;
    let found = with_timeout(client.get(key, None)).await?;
    Ok(found.kvs().first().map(|entry| entry.value().to_vec()))
}

pub(super) async fn connect(etcd: &Etcd, server: &Server) -> Result<Client, SessionError> {
    let mut options = ConnectOptions::new().with_connect_timeout(REQUEST_TIMEOUT);
    if let Some(files) = &etcd.tls {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read_file(&files.ca).await?));
        if let Some((certificate, key)) = &files.identity {
            tls = tls.identity(Identity::from_pem(read_file(certificate).await?, read_file(key).await?));
        }
        options = options.with_tls(tls);
    }
    if let Some((user, password)) = &etcd.login {
        let password = String::from_utf8_lossy(&read_file(password).await?)
            .trim_end()
            .to_owned();
        // Authentication tokens expire after a few minutes.
        options = options.with_user(user, password).with_auto_token_refresh(true);
    }
    with_timeout(Client::connect([server.url()], Some(options))).await
}

async fn read_file(path: &Path) -> Result<Vec<u8>, SessionError> {
    tokio::fs::read(path)
        .await
        .map_err(|error| SessionError::File(path.to_owned(), error))
}

async fn with_timeout<T>(answer: impl Future<Output = Result<T, etcd_client::Error>>) -> Result<T, SessionError> {
    match timeout(REQUEST_TIMEOUT, answer).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(SessionError::Timeout),
    }
}

/// Reads all entries, and returns them with the store's revision.
async fn read_all(client: &mut Client, folder: &KeyPrefix) -> Result<(AddressBook, i64), SessionError> {
    let most = i64::try_from(NODES_MAX).unwrap_or(i64::MAX);
    let options = GetOptions::new().with_prefix().with_limit(most);
    let all = with_timeout(client.get(folder.as_str(), Some(options))).await?;
    let mut book = AddressBook::default();
    for entry in all.kvs() {
        book.update(folder, entry.key(), Some(entry.value()));
    }
    book.finish_full_read(all.more());
    let revision = all.header().ok_or(SessionError::Ended)?.revision();
    Ok((book, revision))
}

/// Opens a stream for each renewal, because a stream keeps its token and ends when that expires.
async fn renew(client: &mut Client, lease: i64) -> Result<(), SessionError> {
    match with_timeout(client.lease_keep_alive(lease)).await {
        Err(SessionError::Etcd(etcd_client::Error::LeaseKeepAliveError(_))) => Err(SessionError::LeaseExpired),
        renewed => renewed.map(drop),
    }
}

/// Applies the events of a watch message, and returns whether there were any.
fn apply_events(
    book: &mut AddressBook,
    folder: &KeyPrefix,
    own: &Registration,
    response: &WatchResponse,
) -> Result<bool, SessionError> {
    if response.canceled() {
        return Err(SessionError::WatchCancelled);
    }
    let (own_key, own_value) = (folder.key(own.node), entry::encode(&own.addresses));
    for event in response.events() {
        let Some(entry) = event.kv() else { continue };
        let value = (event.event_type() == EventType::Put).then(|| entry.value());
        if entry.key() == own_key.as_bytes() && value != Some(own_value.as_bytes()) {
            return Err(SessionError::Overwritten);
        }
        book.update(folder, entry.key(), value);
    }
    Ok(!response.events().is_empty())
}

/// Formats an error with its causes. The text is sanitized and truncated, because part of it comes from the server.
fn describe_error(error: &etcd_client::Error) -> String {
    let mut text = match error {
        etcd_client::Error::GRpcStatus(status) => status.message().to_owned(),
        other => other.to_string(),
    };
    let mut cause: Option<&dyn Error> = match error {
        etcd_client::Error::GRpcStatus(status) => status.source(),
        etcd_client::Error::TransportError(error) => error.source(),
        _ => None,
    };
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text.chars()
        .filter(|letter| !letter.is_control())
        .take(ERROR_LEN_MAX)
        .collect()
}
