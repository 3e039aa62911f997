//! Follows objects across watch streams and nodes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

use crate::client::{Chunks, Client, REQUEST_TIMEOUT, bad_request, decode};
use crate::error::Error;
use crate::types::Object;
use crate::types::watch::{WatchEvent, WatchQuery};

/// After its first listing, a stream counts as broken when three heartbeats are missing.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The changes of some objects. It reconnects when a stream ends, and reports only what differs since.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    query: WatchQuery,
    stream: Option<Stream>,
    /// A hash of each object as the caller knows it.
    known: BTreeMap<Key, u64>,
    hasher: RandomState,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    kind: String,
    domain: String,
    name: String,
}

/// The latest state of some objects; `None` for a deleted one.
type Batch = BTreeMap<Key, Option<Object>>;

#[derive(Debug)]
struct Stream {
    chunks: Chunks,
    /// Received data that is not in `line` yet.
    unread: Bytes,
    line: Vec<u8>,
    batch: Batch,
    has_listed: bool,
}

impl Client {
    /// Watches objects. It connects at the first call of [`Watch::next`].
    #[must_use]
    pub fn watch(&self, query: WatchQuery) -> Watch {
        Watch {
            client: self.clone(),
            query,
            stream: None,
            known: BTreeMap::new(),
            hasher: RandomState::new(),
        }
    }
}

impl Watch {
    /// The events that bring the caller's copy to the node's state, without `Synced`. The first call adds all objects,
    /// and a heartbeat returns no event.
    ///
    /// Fails if no node can list the objects. No change is lost by calling it again, or by cancelling it.
    pub async fn next(&mut self) -> Result<Vec<WatchEvent>, Error> {
        let mut attempts = self.client.nodes.addresses.len() + usize::from(self.stream.is_some());
        loop {
            match self.next_batch().await {
                Ok(batch) => {
                    return Ok(batch
                        .into_iter()
                        .filter_map(|(key, object)| self.update(key, object))
                        .collect());
                }
                Err(error) => {
                    self.stream = None;
                    if attempts <= 1 || !matches!(error, Error::NoResponse(_)) {
                        return Err(error);
                    }
                    attempts -= 1;
                }
            }
        }
    }

    async fn next_batch(&mut self) -> Result<Batch, Error> {
        if let Some(stream) = &mut self.stream {
            return stream.next_batch().await;
        }
        let path = format!(
            "/v1/watch?{}",
            serde_urlencoded::to_string(&self.query).map_err(bad_request)?
        );
        let stream = Stream {
            chunks: self.client.open(Method::GET, &path, Bytes::new()).await?,
            unread: Bytes::new(),
            line: Vec::new(),
            // Objects that the new stream does not list were deleted in between.
            batch: self.known.keys().map(|key| (key.clone(), None)).collect(),
            has_listed: false,
        };
        self.stream.insert(stream).next_batch().await
    }

    fn update(&mut self, key: Key, object: Option<Object>) -> Option<WatchEvent> {
        let Some(object) = object else {
            let (Key { kind, domain, name }, _) = self.known.remove_entry(&key)?;
            return Some(WatchEvent::Deleted { kind, domain, name });
        };
        let state = serde_json::to_vec(&(&object.version, &object.status)).unwrap_or_default();
        let hash = self.hasher.hash_one(state);
        match self.known.insert(key, hash) {
            None => Some(WatchEvent::Added { object }),
            Some(previous) => (previous != hash).then_some(WatchEvent::Modified { object }),
        }
    }
}

impl Stream {
    async fn next_batch(&mut self) -> Result<Batch, Error> {
        loop {
            match self.next_event().await? {
                WatchEvent::Added { object } | WatchEvent::Modified { object } => {
                    let key = Key {
                        kind: object.kind.clone(),
                        domain: object.domain.clone(),
                        name: object.name.clone(),
                    };
                    self.batch.insert(key, Some(object))
                }
                WatchEvent::Deleted { kind, domain, name } => self.batch.insert(Key { kind, domain, name }, None),
                WatchEvent::Synced => {
                    self.has_listed = true;
                    return Ok(std::mem::take(&mut self.batch));
                }
            };
        }
    }

    async fn next_event(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                self.line.extend_from_slice(&self.unread.split_to(end + 1));
                return decode(&std::mem::take(&mut self.line));
            }
            self.line.extend_from_slice(&std::mem::take(&mut self.unread));
            let pause = if self.has_listed { SILENCE_MAX } else { REQUEST_TIMEOUT };
            let chunk = self.chunks.next(pause).await?;
            // A healthy node ends its streams too, but not before their listing.
            if chunk.is_none() && !self.has_listed {
                self.chunks.avoid_node();
            }
            self.unread = chunk.ok_or_else(|| Error::no_response("the watch stream ended early"))?;
        }
    }
}
