//! Handles RPCs about this host's flows, and runs its live traces and captures.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use datapath::{Capture, Captured, LiveTrace, Observed, Observer, PortId, SocketFilter};
use membership::id::Label;
use overlay::model::trace::Tuple;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::dns_names::{self, Destination};
use super::history::Recorder;
use super::peer_v6::PeerV6;
use super::record::{Filter, RECORDS_MAX, Record};
use super::{blocking, internal};
use crate::api::types::error::ApiError;
use crate::function;
use crate::reconcile::gateways;
use crate::rpc;
use crate::shares::Semaphores;
use crate::status::report;
use crate::status::sources::StatusSources;

/// A session ends if it is not polled within this time.
const LEASE: Duration = Duration::from_secs(60);
/// Above this total, only a domain without a session may start one.
const SESSIONS_MAX: usize = 16;
const DOMAIN_SESSIONS_MAX: usize = 4;
/// Limit on captured bytes per poll. It leaves room for one more frame in the RPC's response.
const CHUNK: usize = 512 * 1024;

/// A request to a host's agent. The response is a `Result<_, String>` whose type depends on the variant.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Call {
    /// Returns `Vec<PeerV6>` and `Vec<Report>`.
    Health,
    /// Returns `Vec<Record>`, and whether there are more.
    Flows(Label, Filter),
    /// Starts the session with this ID.
    Start(u64, Label, Subject),
    /// Returns a trace's `Vec<Record>`, or a capture's [`Frames`].
    Poll(u64),
    Stop(u64),
    /// Returns `Vec<(Label, String)>`: the domain's chains whose steps have problems on this host, with a message for
    /// each.
    ChainProblems(Label),
    /// Returns the domain's `HostUsage`. It needs cluster version 7, as do the following calls.
    Usage(Label),
    /// Like `Flows`, but each record comes with its `Option<DecidingStep>`, and whether its denying rule rejects.
    FlowsWithSteps(Label, Filter),
    /// Like `Health`, but with `Vec<Peer>`.
    HealthWithEncryption,
    /// Returns `HostRouting`. This and the following need cluster version 8.
    Routing(Tuple),
    /// Returns a `Vec<String>` for each destination.
    DnsNames(Label, Vec<Destination>),
    /// Returns the `Chunk` at an offset of the domain's traffic history.
    History(Label, u64),
}

/// Captured frames, and how many were missed.
pub(super) type Frames = (Vec<Captured>, u32);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Subject {
    Trace(BTreeSet<Tuple>),
    Capture {
        endpoint: Label,
        snap_length: u32,
    },
    /// Needs cluster version 7.
    FilteredCapture {
        endpoint: Label,
        snap_length: u32,
        filter: SocketFilter,
    },
}

#[derive(Debug)]
struct Session {
    domain: Label,
    polled: Instant,
    kind: SessionKind,
}

#[derive(Debug)]
enum SessionKind {
    Trace(LiveTrace),
    Capture(Capture, Label, PortId),
}

type Sessions = HashMap<u64, Session>;

/// The per-host agent for traces, captures and flow listings.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(super) node: Arc<StatusSources>,
    pub(super) maps: Arc<Observer>,
    pub(crate) recorder: Arc<Recorder>,
    sessions: Mutex<Sessions>,
    /// A scan copies whole maps, so only one runs at a time.
    scanning: Arc<Mutex<()>>,
    /// Lets only one scan of each domain wait for `scanning`.
    scan_queues: Semaphores<Label>,
}

impl Agent {
    pub(crate) fn new(node: Arc<StatusSources>, maps: Observer, data: &Path) -> Self {
        let maps = Arc::new(maps);
        Self {
            recorder: Recorder::new(data, node.clone(), maps.clone()).into(),
            node,
            maps,
            sessions: Mutex::default(),
            scanning: Arc::default(),
            scan_queues: Semaphores::new(1),
        }
    }

    /// Periodically ends the sessions that the requesting node has stopped polling.
    pub(crate) async fn expire_sessions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LEASE).await;
            let mut sessions = self.sessions.lock().await;
            sessions.retain(|_, it| it.polled.elapsed() < LEASE);
            // On failure, the next round retries.
            let _ = self.update_flags(&sessions).await;
        }
    }

    pub(crate) async fn answer(&self, call: &[u8]) -> Result<Bytes, String> {
        let answer = match rpc::decode(call).map_err(|error| error.to_string())? {
            Call::Health => encode((
                Vec::from_iter(report::all_peers(&self.node).into_iter().map(PeerV6::from)),
                gateways::reports(&self.node.reconcile),
            )),
            Call::HealthWithEncryption => {
                encode((report::all_peers(&self.node), gateways::reports(&self.node.reconcile)))
            }
            Call::Flows(domain, filter) => self.flows(&domain, filter).await.and_then(encode),
            Call::FlowsWithSteps(domain, filter) => self.flows(&domain, filter).await.and_then(|(records, more)| {
                let complete = records
                    .iter()
                    .map(|it| (it, &it.step, it.rules.iter().any(|rule| rule.rejects), it.seen.zone));
                encode((Vec::from_iter(complete), more))
            }),
            Call::DnsNames(domain, destinations) => encode(dns_names::local(self, &domain, &destinations)),
            Call::History(domain, offset) => {
                let recorder = self.recorder.clone();
                blocking(move || encode(recorder.read(&domain, offset).map_err(internal)?))
                    .await
                    .flatten()
            }
            Call::Usage(domain) => self.host_usage(&domain).and_then(encode),
            Call::Routing(tuple) => self.maps.routing(tuple).map_err(internal).and_then(encode),
            Call::Start(id, domain, subject) => self.start(id, domain, subject).await.and_then(encode),
            Call::Poll(id) => self.poll(id).await,
            Call::ChainProblems(domain) => {
                function::status::problems(&self.node.reconcile, &self.node.views.node_name(), domain)
                    .await
                    .and_then(encode)
            }
            Call::Stop(id) => {
                let mut sessions = self.sessions.lock().await;
                sessions.remove(&id);
                self.update_flags(&sessions).await.and_then(encode)
            }
        };
        answer
            .or_else(|error| rpc::encode(&Err::<(), _>(error.message)))
            .map_err(|error| error.to_string())
    }

    async fn flows(&self, domain: &Label, filter: Filter) -> Result<(Vec<Record>, bool), ApiError> {
        let Some(id) = self.local_id(domain) else {
            return Ok(Default::default());
        };
        let _turn = self.scan_queues.of(domain).acquire_owned().await;
        let (maps, guard) = (self.maps.clone(), self.scanning.clone().lock_owned().await);
        let scan = blocking(move || {
            let all = if filter.dropped {
                maps.drops(Some(id))
            } else {
                maps.connections(Some(id))
            };
            drop(guard);
            all.map(|all| select(all, &filter))
        });
        let (seen, more) = scan.await?.map_err(internal)?;
        Ok((self.records(domain, seen), more))
    }

    async fn start(&self, id: u64, domain: Label, subject: Subject) -> Result<(), ApiError> {
        let mut sessions = self.sessions.lock().await;
        let own = sessions.values().filter(|it| it.domain == domain).count();
        if own >= DOMAIN_SESSIONS_MAX || own > 0 && sessions.len() >= SESSIONS_MAX {
            return Err(ApiError::refused("too many live traces and captures are running"));
        }
        let probe = match subject {
            Subject::Trace(tuples) => {
                let id = self
                    .local_id(&domain)
                    .ok_or_else(|| ApiError::refused("the domain is not programmed"))?;
                let trace = LiveTrace::start(self.maps.clone(), id, &tuples).map_err(internal)?;
                SessionKind::Trace(
                    trace.ok_or_else(|| ApiError::refused("another live trace is watching this connection"))?,
                )
            }
            Subject::Capture { endpoint, snap_length } => {
                self.capture(&domain, endpoint, |ifindex| Capture::open(ifindex, snap_length))?
            }
            Subject::FilteredCapture {
                endpoint,
                snap_length,
                filter,
            } => self.capture(&domain, endpoint, |ifindex| {
                Capture::with_filter(ifindex, snap_length, filter)
            })?,
        };
        sessions.insert(
            id,
            Session {
                domain,
                polled: Instant::now(),
                kind: probe,
            },
        );
        self.update_flags(&sessions).await
    }

    fn capture(
        &self,
        domain: &Label,
        endpoint: Label,
        open: impl FnOnce(u32) -> io::Result<Capture>,
    ) -> Result<SessionKind, ApiError> {
        let port = self
            .port(domain, &endpoint)
            .ok_or_else(|| ApiError::refused(format!("{endpoint} has no interface")))?;
        let capture = open(port.ifindex).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => ApiError::refused("the kernel refuses the filter"),
            _ => internal(error),
        })?;
        Ok(SessionKind::Capture(capture, endpoint, port))
    }

    async fn poll(&self, id: u64) -> Result<Bytes, ApiError> {
        let mut sessions = self.sessions.lock().await;
        let session = sessions
            .get_mut(&id)
            .ok_or_else(|| ApiError::refused("the daemon has restarted, or the client was too slow"))?;
        session.polled = Instant::now();
        match &mut session.kind {
            SessionKind::Trace(trace) => {
                let mut results = trace.results().map_err(internal)?;
                results.truncate(RECORDS_MAX);
                encode(self.records(&session.domain, results))
            }
            SessionKind::Capture(capture, endpoint, port) => {
                let (mut frames, mut size) = (Vec::new(), 0);
                while size < CHUNK
                    && let Some(frame) = capture.receive()
                {
                    size += frame.data.len() + size_of::<Captured>();
                    frames.push(frame);
                }
                // The interface may belong to another domain by now.
                if self.port(&session.domain, endpoint) != Some(*port) {
                    return Err(ApiError::refused(format!("{endpoint} was detached or has moved")));
                }
                encode::<Frames>((frames, capture.missed().map_err(internal)?))
            }
        }
    }

    async fn update_flags(&self, sessions: &Sessions) -> Result<(), ApiError> {
        let traces = sessions
            .values()
            .filter(|it| matches!(it.kind, SessionKind::Trace(_)))
            .count();
        let captures = sessions.len() - traces;
        Ok(self
            .node
            .reconcile
            .with_datapath(move |it| it.set_observing(traces > 0, captures > 0))
            .await?)
    }

    /// Resolves rule indices to policy names. Discards the samples if their local ID now belongs to another domain.
    fn records(&self, domain: &Label, all: Vec<Observed>) -> Vec<Record> {
        let local_ids = self.node.reconcile.local_ids.read();
        let record = |seen: Observed| {
            let ids = local_ids.get(domain).filter(|it| it.domain == seen.domain)?;
            Some(Record {
                rules: ids.decisions(&seen).filter(|it| !it.allows).collect(),
                step: ids.step(&seen),
                seen,
            })
        };
        all.into_iter().filter_map(record).collect()
    }

    fn local_id(&self, domain: &Label) -> Option<u32> {
        Some(self.node.reconcile.local_ids.read().get(domain)?.domain)
    }

    fn port(&self, domain: &Label, endpoint: &Label) -> Option<PortId> {
        Some(self.node.reconcile.directory.find(domain, endpoint)?.id)
    }
}

fn encode<T: Serialize>(value: T) -> Result<Bytes, ApiError> {
    rpc::encode(&Ok::<_, String>(value)).map_err(internal)
}

/// Filters and truncates samples. It selects round-robin among (client, service) pairs, so that a busy one cannot hide
/// the others.
fn select(mut all: Vec<Observed>, filter: &Filter) -> (Vec<Observed>, bool) {
    all.retain(|it| filter.matches(it));
    all.sort_unstable_by_key(|it| Reverse(it.time));
    let (mut ranks, more) = (HashMap::new(), all.len() > RECORDS_MAX);
    all.sort_by_cached_key(|Observed { tuple, .. }| {
        *ranks
            .entry((tuple.protocol, tuple.source.ip(), tuple.destination))
            .and_modify(|it| *it += 1)
            .or_insert(0)
    });
    all.truncate(RECORDS_MAX);
    (all, more)
}
