//! The watch stream. It reads a changed domain's objects again and sends the differences, so a slow client skips
//! intermediate states and never makes a queue grow.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{ConnectInfo, Extension, State};
use axum::http::{Extensions, Uri, header};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use membership::id::Label;
use overlay::object::Kind;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::access::{self, Certificate};
use super::refresh::Refresh;
use super::{Daemon, kind_of, label, query};
use crate::api::backend::{Author, Backend, ChangedDomains};
use crate::api::disconnect::Closing;
use crate::api::types::error::{ApiError, Code};
use crate::api::types::watch::{WatchEvent, WatchQuery};
use crate::shares::Semaphores;

/// The longest time without a line.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Makes the watches of one editor or viewer take turns.
pub(super) type Turns = Arc<Semaphores<Label>>;

struct Watch {
    daemon: Arc<dyn Backend>,
    author: Author,
    certificate: Certificate,
    kinds: BTreeSet<Kind>,
    /// `None` for all domains.
    domains: Option<BTreeSet<Label>>,
    turn: Arc<Semaphore>,
    changes: BoxStream<'static, ChangedDomains>,
    /// A hash of each object as it was last sent, by domain and kind, then by name.
    sent: BTreeMap<(Label, Kind), BTreeMap<String, u64>>,
    hasher: RandomState,
    /// When the next batch is due at the latest. `None` before the first.
    heartbeat_at: Option<Instant>,
    refresh: Refresh,
    end_at: Option<Instant>,
}

/// Streams the objects and their changes, one JSON event per line. The stream starts with `added` for every object, and
/// then `synced`. It ends after five minutes at most; connect again, and replace your copy at the first `synced`.
#[utoipa::path(get, path = "/v1/watch", params(WatchQuery),
    responses((status = 200, body = WatchEvent, content_type = "application/x-ndjson")))]
pub(super) async fn watch(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    Extension(turns): Extension<Turns>,
    uri: Uri,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let ask: WatchQuery = query(&uri)?;
    ask.domain.iter().try_for_each(|it| author.check(it, false))?;
    let (readable, turn) = match &author {
        Author::Restricted(name, role) => (Some(role.domains.iter().cloned().collect()), turns.of(name)),
        Author::Local(_) | Author::Certified(_) => (None, Arc::new(Semaphore::new(1))),
    };
    let watch = Watch {
        kinds: match &ask.kinds {
            Some(kinds) => kinds.split(',').map(kind_of).collect::<Result<_, _>>()?,
            None => Kind::ALL.into(),
        },
        domains: ask
            .domain
            .as_deref()
            .map(label)
            .transpose()?
            .map(|it| [it].into())
            .or(readable),
        turn,
        changes: daemon.changed_domains()?,
        daemon,
        author,
        certificate: extensions.get().cloned().unwrap_or_default(),
        sent: BTreeMap::new(),
        hasher: RandomState::new(),
        heartbeat_at: None,
        refresh: Refresh::new(Instant::now()),
        end_at: ask.seconds.map(|it| Instant::now() + Duration::from_secs(it.into())),
    };
    let Closing(closing) = extensions.get().cloned().unwrap_or_default();
    let batches = stream::unfold(watch, |mut watch| async move {
        Some((Ok::<_, Infallible>(watch.next_batch().await?), watch))
    });
    let body = Body::from_stream(batches.take_until(closing.cancelled_owned()));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

impl Watch {
    /// Waits for changes, and returns their lines. Returns `None` to end the stream.
    async fn next_batch(&mut self) -> Option<Vec<u8>> {
        let mut lines = Vec::new();
        loop {
            let mut domains = self.wait().await?;
            if self.heartbeat_at.is_some() {
                self.refresh.note_changes(domains.keys(), Instant::now());
            }
            let stale = self.refresh.next(Instant::now(), self.sent.keys().map(|(it, _)| it));
            domains.extend(stale.clone().map(|it| (it, None)));
            access::check_certificate(&*self.daemon, &self.author, &self.certificate).ok()?;
            let turn = self.turn.clone().acquire_owned().await.ok()?;
            let begun = Instant::now();
            for (domain, objects) in &domains {
                // What a change of some objects means for the others follows with the next refresh.
                for kind in self.kinds.clone() {
                    let names = objects.as_ref().and_then(|it| it.get(&kind));
                    if objects.is_none() || names.is_some() {
                        self.compare(domain, kind, names, &mut lines).await.ok()?;
                    }
                }
            }
            let took = begun.elapsed();
            if stale.is_some() {
                self.refresh.charge(took / domains.len() as u32);
            }
            // The pause keeps a watch of a large, busy domain from taking a whole CPU.
            tokio::spawn(async move {
                sleep(took).await;
                drop(turn);
            });
            if !lines.is_empty() || self.heartbeat_at.is_none_or(|due| due <= Instant::now()) {
                self.heartbeat_at = Some(Instant::now() + HEARTBEAT_INTERVAL);
                self.push(&WatchEvent::Synced, &mut lines);
                return Some(lines);
            }
        }
    }

    /// Returns the changed domains, or none if a refresh or a heartbeat is due.
    async fn wait(&mut self) -> Option<ChangedDomains> {
        let Some(heartbeat_at) = self.heartbeat_at else {
            let all = self.changes.next().await?;
            return Some(self.visible(all));
        };
        tokio::select! {
            biased;
            () = sleep_until(self.end_at.unwrap_or(heartbeat_at)), if self.end_at.is_some() => None,
            changed = self.changes.next() => Some(self.visible(changed?)),
            () = sleep_until(heartbeat_at.min(self.refresh.due())) => Some(ChangedDomains::new()),
        }
    }

    fn visible(&self, mut domains: ChangedDomains) -> ChangedDomains {
        domains.retain(|it, _| self.domains.as_ref().is_none_or(|visible| visible.contains(it)));
        domains
    }

    /// Adds an event for each object of a kind that differs from what was sent, optionally only among `names`.
    async fn compare(
        &mut self,
        domain: &Label,
        kind: Kind,
        names: Option<&BTreeSet<Label>>,
        lines: &mut Vec<u8>,
    ) -> Result<(), ApiError> {
        let objects = match self.daemon.list_cached(kind, domain, names).await {
            Err(error) if error.code == Code::NotFound => Vec::new(),
            listed => listed?,
        };
        let key = (domain.clone(), kind);
        let mut after = self.sent.remove(&key).unwrap_or_default();
        let mut before = match names {
            Some(names) => names.iter().filter_map(|it| after.remove_entry(it.as_str())).collect(),
            None => std::mem::take(&mut after),
        };
        for object in objects {
            let state = serde_json::to_vec(&(&object.version, &object.status)).unwrap_or_default();
            let hash = self.hasher.hash_one(state);
            after.insert(object.name.clone(), hash);
            match before.remove(&object.name) {
                None => self.push(&WatchEvent::Added { object }, lines),
                Some(sent) if sent != hash => self.push(&WatchEvent::Modified { object }, lines),
                Some(_) => {}
            }
        }
        for name in before.into_keys() {
            let (kind, domain) = (kind.to_string(), domain.to_string());
            self.push(&WatchEvent::Deleted { kind, domain, name }, lines);
        }
        if !after.is_empty() {
            self.sent.insert(key, after);
        }
        Ok(())
    }

    fn push(&self, event: &WatchEvent, lines: &mut Vec<u8>) {
        let mut json = serde_json::json!(event);
        if let Author::Restricted(..) = self.author {
            access::redact_other_domains(&mut json, &self.author);
        }
        lines.extend(format!("{json}\n").into_bytes());
    }
}
