//! Applies the difference between the rendered objects and those that Fabric has.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fabric_client::types::error::{ApiError, Code};
use serde_json::Value;
use tokio::time::Instant;

use super::fallback;
use super::feedback::{Feedback, Reason};
use super::metrics::Metrics;
use super::watch::Listing;
use crate::cluster::{Change, Cluster, Source};
use crate::domain::{Id, LOAD_BALANCER, Stored};
use crate::fabric::{self, Error};
use crate::pool;
use crate::render::{Object, Renderer, host_ports};

/// An apply that exceeds one of Fabric's atomic batches would deny the domain's traffic while it is written.
const BATCH_OBJECTS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// How many sources of the backlog a run renders. A change waits for at most that many.
const BACKLOG_STEP: usize = 128;

/// One of the controller's objects in Fabric.
#[derive(Debug)]
struct Installed {
    version: Value,
    /// As it was rendered; null if another run or another client has written it.
    spec: Value,
    /// When this controller wrote it.
    written: Option<Instant>,
}

/// The objects of one source that must be applied together.
#[derive(Debug)]
struct Write {
    source: Source,
    objects: Vec<Object>,
}

pub(super) struct Synchronizer {
    daemon: fabric::Client,
    feedback: Feedback,
    installed: BTreeMap<Id, Installed>,
    wanted: BTreeMap<Source, Vec<Id>>,
    /// Installed objects that may no longer be wanted.
    obsolete: BTreeSet<Id>,
    /// The sources that have not been rendered since the last listing.
    backlog: BTreeSet<Source>,
}

impl Synchronizer {
    pub(super) fn new(daemon: fabric::Client, feedback: Feedback) -> Self {
        Self {
            daemon,
            feedback,
            installed: BTreeMap::new(),
            wanted: BTreeMap::new(),
            obsolete: BTreeSet::new(),
            backlog: BTreeSet::new(),
        }
    }

    pub(super) fn measure(&self, metrics: &Metrics) {
        metrics.objects.set(self.installed.len() as i64);
        metrics.problems.set(self.feedback.problem_count() as i64);
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Applies the outdated sources and a part of the backlog. After an error, they are still outdated.
    pub(super) async fn run(&mut self, cluster: &mut Cluster) -> Result<(), Error> {
        let step = std::iter::from_fn(|| self.backlog.pop_first()).take(BACKLOG_STEP);
        cluster.outdated.extend(step);
        if cluster.outdated.iter().any(|it| matches!(it, Source::Service(_))) {
            pool::assign(cluster);
        }
        let writes = self.render(cluster);
        // A load balancer's address may be needed again at once, but a policy must outlast its replacement's arrival.
        self.delete(|it| it.kind == LOAD_BALANCER).await?;
        let refused = self.apply(cluster, writes).await?;
        self.delete(|_| true).await?;
        for source in std::mem::take(&mut cluster.outdated).difference(&refused) {
            self.feedback.report(cluster, source, Reason::Refused, BTreeSet::new());
            match source {
                Source::Service(name) => self.feedback.publish_addresses(cluster, name),
                Source::Node(name) => self.feedback.publish_network(cluster, name),
                _ => {}
            }
        }
        Ok(())
    }

    /// Forgets the content of the objects that others have changed, and adds all sources to the backlog.
    pub(super) fn compare(&mut self, cluster: &mut Cluster, listing: Listing) {
        let (own, others): (Vec<Stored>, Vec<Stored>) = listing.objects.into_iter().partition(Stored::is_rendered);
        let mut versions = BTreeMap::from_iter(own.into_iter().map(|it| (it.id, it.version)));
        self.installed
            .retain(|id, it| it.written >= Some(listing.began) || versions.get(id) == Some(&it.version));
        versions.retain(|id, _| !self.installed.contains_key(id));
        self.installed.extend(versions.into_iter().map(|(id, version)| {
            let (spec, written) = (Value::Null, None);
            (id, Installed { version, spec, written })
        }));
        let wanted = BTreeSet::from_iter(self.wanted.values().flatten());
        self.obsolete
            .extend(self.installed.keys().filter(|it| !wanted.contains(it)).cloned());
        let mut balancers = BTreeMap::from_iter(cluster.domain.all(LOAD_BALANCER).map(|it| (it.id.clone(), None)));
        balancers.extend(
            others
                .into_iter()
                .filter(|it| it.id.kind == LOAD_BALANCER)
                .map(|it| (it.id.clone(), Some(it))),
        );
        balancers
            .into_iter()
            .for_each(|(id, object)| cluster.apply(Change::Fabric(id, object)));
        cluster.is_before_version_8 = listing.cluster_version < host_ports::SINCE;
        let urgent = std::mem::take(&mut cluster.outdated);
        cluster.outdate_all();
        self.backlog = &cluster.outdated - &urgent;
        cluster.outdated = urgent;
        self.feedback.expire();
    }

    fn render(&mut self, cluster: &Cluster) -> Vec<Write> {
        let (renderer, mut writes) = (Renderer::new(cluster), Vec::new());
        for source in &cluster.outdated {
            let mut rendered = renderer.render(source);
            self.feedback
                .report(cluster, source, Reason::Unsupported, rendered.problems);
            self.want(source, &rendered.objects);
            rendered
                .objects
                .retain(|it| self.installed.get(&it.id).is_none_or(|known| known.spec != it.spec));
            if !rendered.objects.is_empty() {
                let (source, objects) = (source.clone(), rendered.objects);
                writes.push(Write { source, objects });
            }
        }
        writes
    }

    fn want(&mut self, source: &Source, objects: &[Object]) {
        let ids = Vec::from_iter(objects.iter().filter(|it| it.version.is_none()).map(|it| it.id.clone()));
        self.obsolete.extend(self.wanted.remove(source).into_iter().flatten());
        for id in &ids {
            self.obsolete.remove(id);
        }
        if !ids.is_empty() {
            self.wanted.insert(source.clone(), ids);
        }
    }

    /// Returns the sources that Fabric has refused. They never hold up the others.
    async fn apply(&mut self, cluster: &Cluster, writes: Vec<Write>) -> Result<BTreeSet<Source>, Error> {
        let (mut batches, mut refused) = (batches(writes), BTreeMap::<Source, usize>::new());
        while let Some(mut batch) = batches.pop_front() {
            let objects = Vec::from_iter(batch.iter().flat_map(|it| &it.objects));
            let refusal = match self.daemon.apply(&objects).await {
                Ok(versions) => {
                    self.record(&objects, versions);
                    continue;
                }
                Err(Error::Refused(refusal)) => refusal,
                Err(error) => return Err(error),
            };
            let blamed = blame(&mut batch, &refusal, &self.daemon.domain);
            if blamed.is_empty() {
                batches.push_front(batch.split_off(batch.len() / 2));
            }
            if !batch.is_empty() {
                batches.push_front(batch);
            }
            for (source, messages) in blamed {
                let refusals = refused.entry(source.clone()).or_default();
                *refusals += 1;
                // A pod's endpoint that has changed meanwhile is rendered again anyway.
                if *refusals == 1 && !(matches!(source, Source::Pod(_)) && refusal.code == Code::PreconditionFailed) {
                    self.feedback.report(cluster, &source, Reason::Refused, messages);
                }
                if let Some(objects) = fallback::objects(&self.daemon, cluster, &source, *refusals).await? {
                    self.want(&source, &objects);
                    if !objects.is_empty() {
                        batches.push_front(vec![Write { source, objects }]);
                    }
                }
            }
        }
        Ok(refused.into_keys().collect())
    }

    fn record(&mut self, objects: &[&Object], versions: Vec<Value>) {
        tracing::debug!(objects = objects.len(), "applied");
        for (object, version) in objects.iter().zip(versions).filter(|(it, _)| it.version.is_none()) {
            let (spec, written) = (object.spec.clone(), Some(Instant::now()));
            self.installed
                .insert(object.id.clone(), Installed { version, spec, written });
        }
    }

    /// Deletes in reverse order, which puts a policy's isolation before its allow rules.
    async fn delete(&mut self, is_due: impl Fn(&Id) -> bool) -> Result<(), Error> {
        for id in Vec::from_iter(self.obsolete.iter().rev().filter(|it| is_due(it)).cloned()) {
            if self.installed.contains_key(&id) {
                match self.daemon.delete(&id).await {
                    Ok(()) => drop(self.installed.remove(&id)),
                    Err(error @ Error::Refused(_)) => {
                        tracing::warn!(id.kind, id.name, %error, "cannot delete an object")
                    }
                    Err(error) => return Err(error),
                }
            }
            self.obsolete.remove(&id);
        }
        Ok(())
    }
}

fn batches(writes: Vec<Write>) -> VecDeque<Vec<Write>> {
    let (mut batches, mut objects, mut bytes) = (VecDeque::<Vec<Write>>::new(), 0, 0);
    for write in writes {
        let size: usize = write.objects.iter().map(|it| it.spec.to_string().len()).sum();
        (objects, bytes) = (objects + write.objects.len(), bytes + size);
        match batches
            .back_mut()
            .filter(|_| objects <= BATCH_OBJECTS_MAX && bytes <= BATCH_BYTES_MAX)
        {
            Some(batch) => batch.push(write),
            None => {
                (objects, bytes) = (write.objects.len(), size);
                batches.push_back(vec![write]);
            }
        }
    }
    batches
}

/// Takes the writes that a refusal is about out of their batch. It may name none.
fn blame(batch: &mut Vec<Write>, refusal: &ApiError, domain: &str) -> Vec<(Source, BTreeSet<String>)> {
    let (is_alone, mut blamed) = (batch.len() == 1, Vec::new());
    batch.retain(|write| {
        let titles = Vec::from_iter(
            write
                .objects
                .iter()
                .map(|it| format!("{} {domain}/{}", it.id.kind, it.id.name)),
        );
        let details = refusal
            .details
            .iter()
            .filter(|it| is_alone || it.object.as_ref().is_some_and(|it| titles.contains(it)));
        let mut messages = BTreeSet::from_iter(details.map(|it| it.message.clone()));
        if messages.is_empty() && !is_alone {
            return true;
        }
        messages.extend(messages.is_empty().then(|| refusal.message.clone()));
        blamed.push((write.source.clone(), messages));
        false
    });
    blamed
}
