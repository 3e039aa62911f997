//! A session with one etcd server: registers this node under a lease, reads all entries, then renews the lease and
//! watches for changes. Any error ends the session.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, EventType, GetOptions, PutOptions, WatchOptions, WatchResponse, WatchStream};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::address_book::{AddressBook, NODES_MAX};
use super::entry::{self, KeyPrefix};
use super::{Discoverer, Registration};
use crate::config::{Etcd, Server};
use crate::etcd::{SessionError, connect, renew, with_timeout};

/// How long an entry outlives its node, in seconds.
const LEASE_S: i64 = 60;
/// How often the lease is renewed and, if necessary, all entries are read again.
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// Pause between two watch messages, which limits the cost of a flood. etcd batches the events that queue up.
const WATCH_PAUSE: Duration = Duration::from_millis(20);
/// Size limit of a watch message, in bytes. It fits all entries of a cluster.
const MESSAGE_MAX: usize = 1024 * 1024;

/// Runs a session until it fails, and returns the reason.
pub(super) async fn run(follower: Arc<Discoverer>, server: usize) -> String {
    let Err(error) = serve(&follower, &follower.etcd.servers[server]).await;
    error.explain(&follower.etcd)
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
