//! Moves the datapath's records into this host's history files.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use datapath::{Datapath, Observer, Reader};
use membership::id::{Label, Scope};
use overlay::object::{DomainSpec, Kind, Spec};
use overlay::traffic::Builder;

use super::file::{Chunk, Frame, HEARTBEAT, HistoryFile};
use super::resolver::Resolver;
use super::{HOUR, now};
use crate::blocking::blocking;
use crate::locks::lock;
use crate::private_file;
use crate::shares::Semaphores;
use crate::status::sources::StatusSources;

const FOLDER: &str = "traffic-history";
const INTERVAL: Duration = Duration::from_secs(2);
/// Seconds for which a file outlives `trafficHistory`, which an outdated manifest may have removed by mistake.
const GRACE: i64 = 24 * 3600;
const WRITTEN_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Recorder {
    folder: PathBuf,
    node: Arc<StatusSources>,
    maps: Arc<Observer>,
    /// The domains that have a file.
    domains: Mutex<BTreeMap<Label, Progress>>,
    /// A query may hold a million records, so each domain runs one at a time.
    pub(super) queries: Semaphores<Label>,
}

#[derive(Debug, Default)]
struct Progress {
    /// When this daemon last wrote a frame.
    written_at: Option<u32>,
    /// Hashes of the records written in that hour.
    written: HashSet<u64>,
    /// Since when records were lost that no frame reports yet.
    lost_since: Option<u32>,
    has_failed: bool,
}

impl Recorder {
    pub(crate) fn new(data: &Path, node: Arc<StatusSources>, maps: Arc<Observer>) -> Self {
        let folder = data.join(FOLDER);
        let files = fs::read_dir(&folder).into_iter().flatten().flatten();
        let domains = files.filter_map(|file| Some((file.file_name().to_str()?.parse().ok()?, Progress::default())));
        Self {
            domains: Mutex::new(domains.collect()),
            folder,
            node,
            maps,
            queries: Semaphores::new(1),
        }
    }

    pub(crate) fn remove_files(data: &Path) -> io::Result<()> {
        match fs::remove_dir_all(data.join(FOLDER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let (mut hour, reconcile) = (now() / HOUR, &self.node.reconcile);
        loop {
            if !reconcile.rosters.all().is_empty() || !self.domains.try_lock().is_ok_and(|domains| domains.is_empty()) {
                blocking(|| self.flush(None));
            }
            if hour != now() / HOUR && reconcile.with_datapath(Datapath::record_again).await.is_ok() {
                hour = now() / HOUR;
            }
            membership::timer::sleep(INTERVAL).await;
        }
    }

    /// Reads a part of a domain's file. The first part brings it up to date.
    pub(crate) fn read(&self, domain: &Label, offset: u64) -> io::Result<Chunk> {
        if offset == 0 {
            self.flush(Some(domain));
        }
        self.file(domain).read(offset)
    }

    fn file<'a>(&'a self, domain: &'a Label) -> HistoryFile<'a> {
        HistoryFile {
            folder: &self.folder,
            name: domain.as_str(),
        }
    }

    fn flush(&self, queried: Option<&Label>) {
        let (mut domains, reconcile) = (lock(&self.domains), &self.node.reconcile);
        // Until then, the rosters are incomplete.
        if !reconcile.applied().borrow().started {
            return;
        }
        let mut sightings = match reconcile.read(Reader::drain_history) {
            Ok(sightings) => sightings,
            Err(error) => return tracing::warn!(%error, "cannot read the traffic history"),
        };
        let rosters = reconcile.rosters.all();
        domains.retain(|domain, _| {
            rosters.contains_key(domain)
                || !self.is_obsolete(domain)
                || private_file::remove(&self.folder, domain.as_str()).is_err()
        });
        for (domain, roster) in rosters {
            let is_first = !domains.contains_key(&domain);
            let (progress, now) = (domains.entry(domain.clone()).or_default(), now());
            let is_new_hour = progress.written_at.is_none_or(|time| time / HOUR != now / HOUR);
            if is_new_hour || progress.written.len() > WRITTEN_MAX {
                progress.written = HashSet::new();
            }
            let resolver = Resolver {
                reconcile,
                roster: &roster,
            };
            let mut sightings = sightings.remove(&domain).unwrap_or_default();
            if is_first {
                sightings
                    .connections
                    .extend(resolver.open_connections(&self.maps, &domain).into_iter().flatten());
            }
            let builder = resolver.records(&mut sightings, &mut progress.written, now);
            progress.lost_since = progress.lost_since.or(sightings.is_incomplete.then_some(now));
            let is_due = is_new_hour || progress.written_at.is_some_and(|time| time.abs_diff(now) >= HEARTBEAT);
            if is_due || !builder.records.is_empty() || queried == Some(&domain) {
                self.write(&domain, builder, progress, now);
            }
        }
    }

    fn write(&self, domain: &Label, builder: Builder, progress: &mut Progress, now: u32) {
        let Some(retention) = self.spec(domain).and_then(|spec| spec.traffic_history) else {
            return;
        };
        let frame = Frame {
            recorded: Vec::from_iter(Some(now..now)),
            overflows: Vec::from_iter(progress.lost_since.map(|since| since..now)),
            history: builder.finish(),
        };
        // Not after a start or a jump of the clock: a wrong time would delete everything.
        let expire = progress.written_at.is_some_and(|time| time / HOUR + 1 == now / HOUR);
        let written = self.file(domain).append(
            &frame,
            now.saturating_sub(retention.get().as_secs() as u32 + HOUR),
            expire,
        );
        if let Err(error) = &written {
            if !progress.has_failed {
                tracing::warn!(%domain, %error, "cannot write the traffic history");
            }
            progress.written.clear();
        }
        (progress.written_at, progress.has_failed) = (Some(now), written.is_err());
        progress.lost_since = progress.lost_since.or(Some(now)).filter(|_| progress.has_failed);
    }

    /// Whether the file of a domain that records nothing has to go.
    fn is_obsolete(&self, domain: &Label) -> bool {
        let modified = || fs::metadata(self.folder.join(domain.as_str())).map_or(0, |file| file.mtime());
        self.spec(domain)
            .is_none_or(|spec| spec.traffic_history.is_none() && modified() + GRACE < now().into())
    }

    fn spec(&self, domain: &Label) -> Option<DomainSpec> {
        let (scope, key) = (Scope::Domain(domain.clone()), Kind::Domain.key(domain));
        let body = self
            .node
            .membership
            .read(|replica| replica.intent(&scope, &key)?.visible().body.clone())?;
        match Spec::decode(Kind::Domain, &body) {
            Ok(Spec::Domain(spec)) => Some(spec),
            _ => None,
        }
    }
}
