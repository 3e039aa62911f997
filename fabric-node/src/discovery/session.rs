//! A session with one etcd server: registers this node under a lease, reads all entries, then renews the lease and
//! watches for changes. Every request times out after [`CALL`], and any error ends the session.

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

use super::book::{Book, NODES_MAX};
use super::entry::{self, Folder};
use super::{Follower, Own};
use crate::config::{Etcd, Server};

const CALL: Duration = Duration::from_secs(5);
/// How long an entry outlives its node, in seconds.
const LEASE_S: i64 = 60;
/// How often the lease is renewed and, if necessary, all entries are read again.
const BEAT: Duration = Duration::from_secs(20);
/// Pause between two watch messages, which limits the cost of a flood. etcd batches the events that queue up.
const PAUSE: Duration = Duration::from_millis(20);
/// Size limit of a watch message, in bytes. It fits all entries of a cluster.
const MESSAGE_MAX: usize = 1024 * 1024;
/// Length limit of an error message from a server, in characters.
const WORDS_MAX: usize = 200;

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    /// A configured file could not be read.
    #[error("{0}: {1}")]
    File(PathBuf, io::Error),
    /// A server or transport error.
    #[error("{}", words(.0))]
    Etcd(#[from] etcd_client::Error),
    #[error("no answer within {} s", CALL.as_secs())]
    Late,
    /// The server closed a stream.
    #[error("it ended the session")]
    Ended,
    /// The server refused or cancelled the watch.
    #[error("it ended the watch")]
    Unwatched,
    #[error("it let this node's lease expire")]
    Expired,
    #[error("another client changed or deleted this node's entry")]
    Overwritten,
}

/// Runs a session until it fails, and returns the reason.
pub(super) async fn run(follower: Arc<Follower>, server: usize) -> String {
    let Err(trouble) = serve(&follower, &follower.etcd.servers[server]).await;
    let words = trouble.to_string();
    let shows_certificate = follower.etcd.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
    if shows_certificate && hung_up(&words) {
        return format!("{words}: does it refuse this node's certificate?");
    }
    words
}

/// Whether the error is a closed connection. A TLS 1.3 client completes its handshake before the server checks its
/// certificate, so a rejected certificate may appear as a closed connection instead of a TLS alert.
fn hung_up(words: &str) -> bool {
    ["connection closed", "roken pipe", "onnection reset"]
        .iter()
        .any(|end| words.contains(end))
}

async fn serve(follower: &Follower, server: &Server) -> Result<Infallible, Trouble> {
    let Follower { folder, own, .. } = follower;
    let mut client = connect(&follower.etcd, server).await?;
    let lease = soon(client.lease_grant(LEASE_S, None)).await?.id();
    let options = PutOptions::new().with_lease(lease);
    soon(client.put(folder.key(own.node), entry::write(&own.addresses), Some(options))).await?;
    let (mut book, revision) = read(&mut client, folder).await?;
    let options = WatchOptions::new().with_prefix().with_start_revision(revision + 1);
    let mut watcher = client.watch_client().max_decoding_message_size(MESSAGE_MAX);
    let mut watch: WatchStream = soon(watcher.watch(folder.path(), Some(options))).await?;

    follower.stands(&book);

    let mut beats = interval(BEAT);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = beats.tick() => {
                renew(&mut client, lease).await?;
                // The watch may replay events that this read includes, which is harmless.
                if book.is_outdated() {
                    (book, _) = read(&mut client, folder).await?;
                    follower.heard(&book);
                }
            }
            said = watch.message() => {
                let said = said?.ok_or(Trouble::Ended)?;
                if take(&mut book, folder, own, &said)? {
                    follower.heard(&book);
                }
                sleep(PAUSE).await;
            }
        }
    }
}

/// Reads one key from a server.
pub(super) async fn find(etcd: &Etcd, server: &Server, key: String) -> Result<Option<Vec<u8>>, Trouble> {
    let mut client = connect(etcd, server).await?;
    let found = soon(client.get(key, None)).await?;
    Ok(found.kvs().first().map(|entry| entry.value().to_vec()))
}

pub(super) async fn connect(etcd: &Etcd, server: &Server) -> Result<Client, Trouble> {
    let mut options = ConnectOptions::new().with_connect_timeout(CALL);
    if let Some(files) = &etcd.tls {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(file(&files.ca).await?));
        if let Some((certificate, key)) = &files.identity {
            tls = tls.identity(Identity::from_pem(file(certificate).await?, file(key).await?));
        }
        options = options.with_tls(tls);
    }
    if let Some((user, password)) = &etcd.login {
        let password = String::from_utf8_lossy(&file(password).await?).trim_end().to_owned();
        // Authentication tokens expire after a few minutes.
        options = options.with_user(user, password).with_auto_token_refresh(true);
    }
    soon(Client::connect([server.url()], Some(options))).await
}

async fn file(path: &Path) -> Result<Vec<u8>, Trouble> {
    tokio::fs::read(path)
        .await
        .map_err(|error| Trouble::File(path.to_owned(), error))
}

async fn soon<T>(answer: impl Future<Output = Result<T, etcd_client::Error>>) -> Result<T, Trouble> {
    match timeout(CALL, answer).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Trouble::Late),
    }
}

/// Reads all entries, and returns them with the store's revision.
async fn read(client: &mut Client, folder: &Folder) -> Result<(Book, i64), Trouble> {
    let most = i64::try_from(NODES_MAX).unwrap_or(i64::MAX);
    let options = GetOptions::new().with_prefix().with_limit(most);
    let all = soon(client.get(folder.path(), Some(options))).await?;
    let mut book = Book::default();
    for entry in all.kvs() {
        book.take(folder, entry.key(), Some(entry.value()));
    }
    book.was_read(all.more());
    let revision = all.header().ok_or(Trouble::Ended)?.revision();
    Ok((book, revision))
}

/// Opens a stream for each renewal, because a stream keeps its token and ends when that expires.
async fn renew(client: &mut Client, lease: i64) -> Result<(), Trouble> {
    match soon(client.lease_keep_alive(lease)).await {
        Err(Trouble::Etcd(etcd_client::Error::LeaseKeepAliveError(_))) => Err(Trouble::Expired),
        renewed => renewed.map(drop),
    }
}

/// Applies the events of a watch message, and returns whether there were any.
fn take(book: &mut Book, folder: &Folder, own: &Own, said: &WatchResponse) -> Result<bool, Trouble> {
    if said.canceled() {
        return Err(Trouble::Unwatched);
    }
    let (own_key, own_value) = (folder.key(own.node), entry::write(&own.addresses));
    for event in said.events() {
        let Some(entry) = event.kv() else { continue };
        let value = (event.event_type() == EventType::Put).then(|| entry.value());
        if entry.key() == own_key.as_bytes() && value != Some(own_value.as_bytes()) {
            return Err(Trouble::Overwritten);
        }
        book.take(folder, entry.key(), value);
    }
    Ok(!said.events().is_empty())
}

/// Formats an error with its causes. The text is sanitized and truncated, because part of it comes from the server.
fn words(error: &etcd_client::Error) -> String {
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
        .take(WORDS_MAX)
        .collect()
}
