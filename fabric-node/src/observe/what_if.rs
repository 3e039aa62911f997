//! Finds the open connections that a change would cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::id::Label;
use membership::record::{Body, Key};
use overlay::model::trace::{Path, Tracer};

use super::record::{self, Filter, Record};
use super::{Agent, blocking, dns_names, flows, tracer};
use crate::api::types::error::ApiError;
use crate::api::types::observe::Flows;
use crate::wallclock;

/// A ping or an unanswered connection counts as closed after this idle time.
const IDLE: Duration = Duration::from_secs(10);

/// Adds to `result` the open connections that `writes` would break. The domain must exist.
pub(crate) async fn add_broken_connections(
    agent: &Agent,
    domain: &Label,
    writes: BTreeMap<Key, Option<Body>>,
    result: &mut Flows,
) -> Result<(), ApiError> {
    let (mut before, view_reader) = (tracer(&agent.node.views, domain).await?, agent.node.views.clone());
    let mut open = flows::collect(
        agent,
        domain,
        &before.view.involved_hosts(),
        Filter {
            open_since: Some(wallclock::since_epoch().saturating_sub(IDLE).as_millis() as u64),
            ..Filter::default()
        },
        result,
    )
    .await;
    // A hairpinned connection is tracked again when it comes back.
    let left = BTreeSet::from_iter(
        open.iter()
            .filter_map(|(Record { seen, .. }, _)| Some((seen.translated_source?, Some(seen.tuple.destination)))),
    );
    open.retain(|(Record { seen, .. }, _)| !left.contains(&(seen.tuple.source, seen.original_destination)));
    if open.is_empty() {
        return Ok(());
    }
    open.sort_by_key(|(it, _)| it.seen.zone);
    dns_names::add(
        agent,
        &mut before,
        open.iter().map(|(it, _)| (it.seen.zone, it.seen.tuple)).collect(),
    )
    .await;
    let cut = blocking(move || {
        let mut after = Tracer::new(view_reader.preview(&before.view.domain, &writes)?);
        after.dns_names.clone_from(&before.dns_names);
        Some(Vec::from_iter(open.into_iter().filter_map(|(record, hosts)| {
            before.enter_zone(record.seen.zone);
            after.enter_zone(record.seen.zone);
            let path = broken_path(&record, &before, &after)?;
            let mut flow = record.into_named_flow(&before, hosts);
            flow.reason = Some(path.reason.unwrap_or("translation_changed").into());
            flow.rules = record::rules(&path)
                .into_iter()
                .filter(|it| !it.allows)
                .map(Into::into)
                .collect();
            Some(flow)
        })))
    });
    result.flows.extend(cut.await?.into_iter().flatten());
    Ok(())
}

/// The connection's new path, if it works before the change and not after it.
fn broken_path(record: &Record, before: &Tracer, after: &Tracer) -> Option<Path> {
    let old = record.paths(before).into_iter().find(|it| it.reason.is_none())?.tuple;
    // A connection keeps its SNAT address while the gateway has it.
    let keeps_source = record.seen.translated_source.is_some_and(|source| {
        after
            .domain
            .edge
            .gateways
            .values()
            .any(|it| it.spec.snat_addresses.contains(&source.ip()))
    });
    let works = |it: &Path| {
        it.reason.is_none()
            && it.tuple.destination == old.destination
            && (keeps_source || it.tuple.source == old.source)
    };
    Some(record.paths(after))
        .filter(|paths| !paths.iter().any(works))?
        .pop()
}
