//! The traffic history. Each host's `recorder` keeps a `file` for each domain, and nothing is replicated. The requests here
//! `collect` those files and pass them to [`overlay::traffic`].

mod collect;
mod file;
mod recorder;
mod resolver;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use membership::id::Label;
use membership::record::{Body, Key};
use overlay::forwarding::Direction;
use overlay::traffic::{self, End, Evidence, Format, History, ProposeError, Record, Replay, RuleId};
use overlay::view::{PolicyVersion, View};
use serde_json::json;

use self::collect::{Collected, collect, parse_since};
pub(crate) use self::recorder::Recorder;
use super::record::{ICMP, ICMPV6, RECORDS_MAX, protocol_name};
use super::{Agent, bounded};
use crate::api::types::error::{ApiError, Code};
use crate::api::types::traffic::{
    HistoryGap, PastConnection, PastEnd, PastTraffic, PeriodQuery, Proposal, ProposalQuery, UnusedRule, UnusedRules,
};
use crate::blocking::blocking;
use crate::display::domain_not_found;
use crate::wallclock;

const HOUR: u32 = 3600;

pub(crate) async fn traffic(agent: &Agent, domain: &Label, query: PeriodQuery) -> Result<PastTraffic, ApiError> {
    let collected = collect(agent, domain, query.since.as_deref()).await?;
    Ok(blocking(|| list(&collected.view, collected.history, collected.gaps)))
}

pub(crate) async fn proposal(agent: &Agent, domain: &Label, query: ProposalQuery) -> Result<Proposal, ApiError> {
    let keys = Vec::from_iter(query.by.split(',').map(str::trim).filter(|key| !key.is_empty()));
    bounded("the number of labels", keys.len(), 1..=4)?;
    let format = match (query.kubernetes, query.namespace.as_deref()) {
        (true, namespace) => Format::Kubernetes { namespace },
        (false, None) => Format::Fabric,
        (false, Some(_)) => return Err(ApiError::bad_request("namespace needs kubernetes")),
    };
    let collected = collect(agent, domain, query.since.as_deref()).await?;
    let Collected {
        view,
        mut history,
        gaps,
        ..
    } = collected;
    blocking(|| {
        let is_left_out = |record: &mut Record| record.evidence != Evidence::Confirmed && !query.include_unconfirmed;
        let unconfirmed = Vec::from_iter(history.records.extract_if(.., is_left_out));
        let note = (!unconfirmed.is_empty()).then(|| {
            format!(
                "unanswered and midstream connections ({}) get no rule; `policy propose --include-unconfirmed` allows them",
                unconfirmed.len()
            )
        });
        let mut proposed = traffic::propose(&view, &history, &keys, format).map_err(|error| match (&error, &note) {
            (ProposeError::NoTraffic(_), Some(note)) => ApiError::refused(format!("{error}; {note}")),
            _ => ApiError::refused(error.to_string()),
        })?;
        proposed.warnings.extend(note);
        Ok(Proposal {
            yaml: proposed.yaml(),
            manifests: proposed.manifests,
            warnings: proposed.warnings,
            records: std::mem::replace(&mut history.records, unconfirmed).len(),
            review: list(&view, history, gaps),
        })
    })
}

pub(crate) async fn unused_rules(agent: &Agent, domain: &Label, query: PeriodQuery) -> Result<UnusedRules, ApiError> {
    let collected = collect(agent, domain, query.since.as_deref()).await?;
    let (view, mut specs) = (&collected.view, BTreeMap::new());
    let describe = |RuleId {
                        policy,
                        direction,
                        index,
                    }| {
        let PolicyVersion::Says(spec) = view.policies.get(&policy)?.first()? else {
            return None;
        };
        let list = if direction == Direction::Egress {
            "egress"
        } else {
            "ingress"
        };
        let rule = specs.entry(policy.clone()).or_insert_with(|| json!(spec))[list][usize::from(index)].take();
        Some(UnusedRule {
            policy: policy.to_string(),
            direction: direction.into(),
            index,
            rule,
        })
    };
    let rules = blocking(|| {
        Replay::new(view, &collected.history)
            .unused_rules()
            .into_iter()
            .filter_map(describe)
            .collect()
    });
    Ok(UnusedRules {
        rules,
        gaps: collected.gaps,
    })
}

/// The recorded connections that these writes would deny. At least one of the domains must keep a history.
pub(crate) async fn denied(
    agent: &Agent,
    writes: &[(Label, BTreeMap<Key, Option<Body>>)],
    since: &str,
    warnings: &mut Vec<String>,
) -> Result<PastTraffic, ApiError> {
    parse_since(since)?;
    let (mut all, mut untested) = (PastTraffic::default(), Vec::new());
    for (domain, changes) in writes {
        let mut collected = match collect(agent, domain, Some(since)).await {
            Err(error) if error.code == Code::Refused && untested.len() + 1 < writes.len() => {
                untested.push(error.message);
                continue;
            }
            collected => collected?,
        };
        let denied = blocking(|| {
            let changed = agent.node.views.preview(domain, changes)?;
            let mut records = std::mem::take(&mut collected.history.records);
            let [before, after] = [&collected.view, &changed].map(|view| Replay::new(view, &collected.history));
            records.retain(|record| !after.allows(record.connection) && before.allows(record.connection));
            if records.iter().any(|record| !after.resolves(record.connection)) {
                warnings.push(format!("domain {domain}: with `forward: allowed`, the listed names do not resolve unless a rule has them in dnsNames"));
            }
            Some(list(
                &changed,
                History {
                    records,
                    ..collected.history
                },
                collected.gaps,
            ))
        });
        let denied = denied.ok_or_else(|| domain_not_found(domain))?;
        all.total += denied.total;
        all.connections.extend(denied.connections);
        all.gaps.extend(denied.gaps);
    }
    warnings.extend(untested);
    Ok(all)
}

fn list(view: &View, mut history: History, gaps: Vec<HistoryGap>) -> PastTraffic {
    let total = history.records.len();
    history.truncate(RECORDS_MAX);
    history.records.sort_by_key(|record| Reverse(record.last_seen));
    let end = |end: End, dns_name| {
        let workload = end
            .workload
            .filter(|_| end.owns_address || end.is_filtered)
            .map(|id| &history.workloads[id.index()]);
        PastEnd {
            address: end.address,
            name: workload.and_then(|it| it.endpoint.as_ref()).map(Label::to_string),
            labels: workload.map(|it| it.labels_in(view).clone().into()).unwrap_or_default(),
            dns_name,
        }
    };
    let replay = Replay::new(view, &history);
    let connections = history
        .records
        .iter()
        .map(|record @ Record { connection, .. }| PastConnection {
            domain: view.domain.to_string(),
            source: end(connection.client, None),
            destination: end(
                connection.server,
                connection.dns_name.map(|id| history.dns_names[id.index()].clone()),
            ),
            protocol: protocol_name(connection.protocol),
            port: if matches!(connection.protocol, ICMP | ICMPV6) {
                connection.port >> 8
            } else {
                connection.port
            },
            evidence: record.evidence,
            first_seen: timestamp(record.first_seen),
            last_seen: timestamp(record.last_seen),
            rules: replay.decisions(*connection).map(Into::into).collect(),
        });
    PastTraffic {
        connections: connections.collect(),
        total,
        gaps,
    }
}

fn now() -> u32 {
    wallclock::since_epoch().as_secs() as u32
}

fn timestamp(seconds: u32) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.into())).to_string()
}
