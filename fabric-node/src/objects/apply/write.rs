//! Writes the batches of an apply.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::Scope;
use membership::record::BATCH_RECORDS_MAX;
use membership::service::{ExpectedVersions, IntentWrite, Mark};
use overlay::admission::Outcome;
use overlay::manifest::Document;

use super::plan::Plan;
use super::request::location;
use crate::api::types::Progress;
use crate::api::types::error::ApiError;
use crate::api::types::version::Precondition;
use crate::objects::store::ObjectStore;
use crate::objects::version::{self, Guarded};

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

/// Writes all batches, and returns identifiers of the writes, so that the caller can wait for their replication.
pub(super) async fn write(
    store: &ObjectStore,
    author: &str,
    plans: &mut [Plan],
    (guarded, preconditions): (&[Guarded], Vec<ExpectedVersions>),
    id: Option<u32>,
) -> Result<Vec<Mark>, ApiError> {
    let mut preconditions: BTreeMap<_, _> = guarded
        .iter()
        .map(|it| (it.scope.clone(), it.key.clone()))
        .zip(preconditions)
        .collect();
    let total = plans.iter().flat_map(|it| &it.order.batches).map(Vec::len).sum();
    let (mut progress, mut marks) = (Progress { written: 0, total }, Vec::new());
    for Plan {
        domain, changes, order, ..
    } in plans
    {
        let (scope, before) = (Scope::Domain(domain.clone()), progress.written);
        // The caller must wait for unchanged objects too: they may have just been written and not yet replicated. One
        // record stands for its whole batch, so a sample is enough.
        let mut keys: BTreeSet<_> = changes
            .iter()
            .rev()
            .step_by(changes.len() / BATCH_RECORDS_MAX + 1)
            .map(|it| it.object.key())
            .collect();
        for batch in std::mem::take(&mut order.batches) {
            let (count, preconditions) = (
                batch.len(),
                batch
                    .iter()
                    .filter_map(|(key, _)| preconditions.remove(&(scope.clone(), key.clone())))
                    .collect(),
            );
            keys.extend(batch.last().map(|(key, _)| key.clone()));
            let writes = batch
                .into_iter()
                .map(|(key, body)| IntentWrite {
                    body: body.map(|it| version::inherit_age(store, &scope, &key, it)),
                    key,
                })
                .collect();
            let written = store
                .membership
                .write_intent_if(scope.clone(), author, writes, preconditions)
                .await;
            written.map_err(|error| with_progress(version::write_error(store, error, guarded), &scope, progress))?;
            progress.written += count;
            store.progress.set(id, Some(progress));
        }
        if progress.written > before {
            tracing::info!(%author, %domain, objects = progress.written - before, "applied");
        }
        marks.push(store.views.versions(&scope, keys));
    }
    Ok(marks)
}

fn with_progress(error: ApiError, domain: &Scope, Progress { written, total }: Progress) -> ApiError {
    let state = match written {
        0 => "nothing was changed".to_owned(),
        _ => format!("{written} of {total} changes were written; repeat the apply to complete it"),
    };
    ApiError {
        message: format!("domain {domain}: {}; {state}", error.message),
        ..error
    }
}
