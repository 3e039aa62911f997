//! Writes the batches of an apply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use membership::id::Scope;
use membership::record::{BATCH_RECORDS_MAX, Key};
use membership::service::{ExpectedVersions, IntentWrite, Mark};
use overlay::admission::Outcome;
use overlay::manifest::Document;
use tokio::time::Instant;

use super::plan::Plan;
use super::request::location;
use crate::api::types::Progress;
use crate::api::types::error::ApiError;
use crate::api::types::version::Precondition;
use crate::etcd_store::WriteFailure;
use crate::locks::lock;
use crate::objects::store::ObjectStore;
use crate::objects::version::{self, Guarded};
use crate::objects::writer::ObjectWriter;

/// Domains that are written at the same time share their disk syncs.
const CONCURRENT_DOMAINS: usize = 64;
/// A small apply waits for the batch that is being signed and stored. For [`YIELD_TIME`] after one, large applies
/// therefore write only this many objects at once, at the cost of more disk syncs.
const YIELDING_BATCH: usize = 32;
const YIELD_TIME: Duration = Duration::from_secs(1);

/// The objects whose preconditions must hold. Those already in the requested state are exempt, as RFC 9110 section
/// 13.1.1 lets a repeated request succeed.
pub(super) fn guarded(plans: &[Plan], documents: &[Document], asked: Vec<(usize, Precondition)>) -> Vec<Guarded> {
    let changes = plans
        .iter()
        .flat_map(|it| &it.changes)
        .filter(|it| it.outcome != Outcome::Unchanged);
    let changed: BTreeSet<usize> = changes.map(|it| it.index).collect();
    let asked = asked
        .into_iter()
        .filter(|(index, _)| changed.contains(index))
        .map(|(index, asked)| (&documents[index], asked));
    asked
        .map(|(it, asked)| Guarded {
            scope: it.object.scope(),
            key: it.object.key(),
            precondition: asked,
            location: location(it),
        })
        .collect()
}

/// Writes all batches, and returns identifiers of the writes, so that the caller can wait for their replication. After
/// a failure, only the domains that have begun are completed.
pub(super) async fn write(
    (store, writer): (&ObjectStore, &ObjectWriter<'_>),
    author: &str,
    plans: &mut [Plan],
    (guarded, preconditions): (&[Guarded], Vec<ExpectedVersions>),
    id: Option<u32>,
) -> Result<Vec<Mark>, ApiError> {
    let keys = guarded.iter().map(|it| (it.scope.clone(), it.key.clone()));
    let apply = Apply {
        store,
        writer,
        author,
        preconditions: keys.zip(preconditions).collect(),
        id,
        total: plans.iter().flat_map(|it| &it.order.batches).map(Vec::len).sum(),
        written: AtomicUsize::new(0),
    };
    let (mut marks, mut failure, mut waiting) = (Vec::new(), None, plans.iter_mut());
    let mut running = FuturesUnordered::new();
    loop {
        while failure.is_none()
            && running.len() < CONCURRENT_DOMAINS
            && let Some(plan) = waiting.next()
        {
            running.push(apply.write_domain(plan));
        }
        match running.next().await {
            Some(Ok(mark)) => marks.push(mark),
            Some(Err(error)) => failure = failure.or(Some(error)),
            None => break,
        }
    }
    let Some((domain, error)) = failure else {
        return Ok(marks);
    };
    let state = match (apply.written.load(Ordering::Relaxed), &error) {
        (_, WriteFailure::Uncertain(_)) => "repeat the apply to complete it".to_owned(),
        (0, _) => "nothing was changed".to_owned(),
        (written, _) => format!(
            "{written} of {} changes were written; repeat the apply to complete it",
            apply.total
        ),
    };
    let error = version::write_error(store, error, guarded);
    Err(ApiError {
        message: format!("domain {domain}: {}; {state}", error.message),
        ..error
    })
}

/// What the domains of one apply share.
struct Apply<'a> {
    store: &'a ObjectStore,
    writer: &'a ObjectWriter<'a>,
    author: &'a str,
    preconditions: BTreeMap<(Scope, Key), ExpectedVersions>,
    /// The ID under which the progress is reported.
    id: Option<u32>,
    total: usize,
    written: AtomicUsize,
}

impl Apply<'_> {
    async fn write_domain(&self, plan: &mut Plan) -> Result<Mark, (Scope, WriteFailure)> {
        let (
            Self {
                store, author, total, ..
            },
            mut objects,
        ) = (self, 0);
        let scope = Scope::Domain(plan.domain.clone());
        // The caller must wait for unchanged objects too: they may have just been written and not yet replicated. One
        // record stands for its whole batch, so a sample is enough.
        let sample = plan
            .changes
            .iter()
            .rev()
            .step_by(plan.changes.len() / BATCH_RECORDS_MAX + 1);
        let mut keys = BTreeSet::from_iter(sample.map(|it| it.object.key()));
        if (1..=YIELDING_BATCH).contains(total) {
            *lock(&store.last_small_apply) = Some(Instant::now());
        }
        let is_yielding = || lock(&store.last_small_apply).is_some_and(|time| time.elapsed() < YIELD_TIME);
        let (mut position, order) = (0, &mut plan.order);
        while let Some(rest) = order.batches.get_mut(position) {
            let batch = if rest.len() > YIELDING_BATCH && !order.indivisible.contains(&position) && is_yielding() {
                rest.drain(..YIELDING_BATCH).collect()
            } else {
                position += 1;
                std::mem::take(rest)
            };
            let precondition = |key: &Key| self.preconditions.get(&(scope.clone(), key.clone())).cloned();
            let (count, preconditions) = (
                batch.len(),
                batch.iter().filter_map(|(key, _)| precondition(key)).collect(),
            );
            keys.extend(batch.last().map(|(key, _)| key.clone()));
            let writes = batch.into_iter().map(|(key, body)| IntentWrite {
                body: body.map(|it| version::inherit_age(store, &scope, &key, it)),
                key,
            });
            let result = self
                .writer
                .write(scope.clone(), author, writes.collect(), preconditions)
                .await;
            result.map_err(|error| (scope.clone(), error))?;
            objects += count;
            let written = self.written.fetch_add(count, Ordering::Relaxed) + count;
            store.progress.set(self.id, Some(Progress { written, total: *total }));
        }
        if objects > 0 {
            tracing::info!(%author, domain = %plan.domain, objects, "applied");
        }
        Ok(store.views.versions(&scope, keys))
    }
}
