//! Writes this host's connections and drops as JSON lines.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use datapath::{FlowEvents, Observed};
use membership::id::{Label, Scope};
use membership::record::Digest;
use overlay::model::trace;
use serde::Serialize;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Agent;
use super::record::{Names, Record};
use crate::api::types::observe::Flow;
use crate::metrics::WorkMetrics;
use crate::wallclock;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often drops and still active connections are logged.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Conntrack's last-seen time may lag behind the last packet by this many milliseconds.
const LAG: u64 = 4000;
const BATCH: usize = 4096;

#[derive(Serialize)]
struct Line {
    event: &'static str,
    #[serde(flatten)]
    flow: Flow,
}

pub(crate) struct FlowLog {
    agent: Arc<Agent>,
    path: PathBuf,
    max_size: u64,
    metrics: WorkMetrics,
    /// For each domain and zone: its names by address, the digest of the records that they came from, and the earliest time to
    /// refresh them.
    names: HashMap<(Label, u32), (Names, Digest, Instant)>,
    failing: bool,
}

/// Opens the file for appending, and creates it if necessary.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    path.parent().map(fs::create_dir_all).transpose()?;
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

impl FlowLog {
    pub(crate) fn new(agent: Arc<Agent>, path: PathBuf, max_size: u64, metrics: WorkMetrics) -> Self {
        Self {
            agent,
            path,
            max_size,
            metrics,
            names: HashMap::new(),
            failing: false,
        }
    }

    /// Blocks its thread until stopped.
    pub(crate) fn run(mut self, mut events: FlowEvents, stop: &CancellationToken) {
        let (mut scanned, mut lost, mut backlog) = (wallclock::since_epoch(), 0, Vec::new());
        loop {
            let (stopping, now) = (stop.is_cancelled(), wallclock::since_epoch());
            let batch = Vec::from_iter(
                events
                    .drain()
                    .take(BATCH)
                    .map(|it| (if it.outcome.is_open() { "open" } else { "close" }, it)),
            );
            let is_behind = batch.len() == BATCH;
            self.write(batch);
            let total = events.lost().unwrap_or(lost);
            self.metrics
                .flows_lost
                .inc_by(total - std::mem::replace(&mut lost, total));
            if stopping {
                return;
            } else if is_behind {
                // Keep draining flow events before any other work, because a full ring buffer loses them.
            } else if !backlog.is_empty() {
                self.write(backlog.split_off(backlog.len().saturating_sub(BATCH)));
            } else if now.abs_diff(scanned) >= SCAN_INTERVAL {
                let since = std::mem::replace(&mut scanned, now).as_millis() as u64;
                backlog = self
                    .scan(since)
                    .inspect_err(|error| tracing::warn!(%error, "cannot scan flows"))
                    .unwrap_or_default();
            } else {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    fn scan(&self, since: u64) -> Result<Vec<(&'static str, Observed)>, datapath::Error> {
        let period = wallclock::since_epoch().saturating_sub(Duration::from_millis(since.saturating_sub(LAG)));
        let active = self.agent.maps.active_connections(period)?.into_iter();
        let drops = self.agent.maps.drops(None)?.into_iter().filter(|it| it.time >= since);
        Ok(active
            .map(|it| ("active", it))
            .chain(drops.map(|it| ("drop", it)))
            .collect())
    }

    fn write(&mut self, batch: Vec<(&'static str, Observed)>) {
        let total = batch.len() as u64;
        if total == 0 {
            return;
        }
        let lines = self.lines(batch);
        let result = self.append(&lines);
        if let Err(error) = &result
            && !self.failing
        {
            tracing::error!(%error, path = %self.path.display(), "cannot write the flow log");
        }
        self.failing = result.is_err();
        let written = if self.failing { 0 } else { lines.len() as u64 };
        self.metrics.flows_logged.inc_by(written);
        self.metrics.flows_lost.inc_by(total - written);
    }

    fn lines(&mut self, batch: Vec<(&'static str, Observed)>) -> Vec<Line> {
        let (mut domains, host) = (HashMap::<_, Vec<_>>::new(), self.agent.node.views.node_name());
        let local_ids = self.agent.node.reconcile.local_ids.read();
        let by_id: HashMap<_, _> = local_ids.iter().map(|it| (it.1.domain, it)).collect();
        for (event, seen) in batch {
            if let Some((domain, ids)) = by_id.get(&seen.domain) {
                domains.entry(Label::clone(domain)).or_default().push((
                    event,
                    Record {
                        rules: ids.decisions(&seen).collect(),
                        step: ids.step(&seen),
                        seen,
                    },
                ));
            }
        }
        self.names.retain(|(it, _), _| local_ids.contains_key(it));
        drop(local_ids);
        let mut lines = Vec::new();
        for (domain, records) in domains {
            let zones = BTreeSet::from_iter(records.iter().map(|(_, it)| it.seen.zone));
            zones.into_iter().for_each(|zone| self.refresh_names(&domain, zone));
            lines.extend(records.into_iter().map(|(event, it)| {
                let (names, ..) = &self.names[&(domain.clone(), it.seen.zone)];
                let flow = it.into_flow(&domain, names, vec![host.clone()]);
                Line { event, flow }
            }));
        }
        lines
    }

    /// Refreshes a domain's cached names. That is throttled to a tenth of the time, since a large domain may change
    /// constantly.
    fn refresh_names(&mut self, domain: &Label, zone: u32) {
        let (view_reader, begun) = (&self.agent.node.views, Instant::now());
        if self
            .names
            .get(&(domain.clone(), zone))
            .is_none_or(|(_, root, next)| *next <= begun && *root != view_reader.root(&Scope::Domain(domain.clone())))
        {
            let seen = view_reader.read(domain);
            let names = seen
                .view
                .as_ref()
                .map(|it| trace::names_in_zone(it, zone))
                .unwrap_or_default();
            self.names
                .insert((domain.clone(), zone), (names, seen.root, begun + 10 * begun.elapsed()));
        }
    }

    /// Opens the file each time, so that logrotate may rename it.
    fn append(&self, lines: &[Line]) -> io::Result<()> {
        let mut text = Vec::new();
        for line in lines {
            serde_json::to_writer(&mut text, line)?;
            text.push(b'\n');
        }
        if fs::metadata(&self.path).is_ok_and(|it| it.is_file() && it.len() >= self.max_size) {
            fs::rename(&self.path, self.path.with_added_extension("1"))?;
        }
        let mut file = open(&self.path)?;
        let length = file.metadata()?.len();
        // A full disk must not leave half a line.
        file.write_all(&text).inspect_err(|_| drop(file.set_len(length)))
    }
}
