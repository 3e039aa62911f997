//! Fetches and merges a domain's traffic history from all hosts, and finds what it lacks.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::{StreamExt as _, stream};
use membership::id::{Label, NodeId};
use membership::service::Liveness;
use overlay::traffic::{Builder, History};
use overlay::view::View;
use tokio::sync::OwnedSemaphorePermit;

use super::file::{Chunk, Frame, GAP_MIN};
use super::{HOUR, now, timestamp};
use crate::api::types::error::ApiError;
use crate::api::types::moment::Moment;
use crate::api::types::traffic::{GapReason, HistoryGap};
use crate::blocking::blocking;
use crate::display::domain_not_found;
use crate::observe::agent::{Agent, Call};
use crate::observe::internal;

const RECORDS_MAX: usize = 1_000_000;
/// Each may send 16 MiB.
const CONCURRENT_HOSTS: usize = 4;

pub(super) struct Collected {
    pub(super) view: View,
    pub(super) history: History,
    pub(super) gaps: Vec<HistoryGap>,
    _turn: OwnedSemaphorePermit,
}

/// By reason, first hour and last hour, so that hosts with nearly the same gap share an entry.
#[derive(Default)]
struct Gaps(BTreeMap<(GapReason, u32, u32), HistoryGap>);

pub(super) fn parse_since(text: &str) -> Result<u32, ApiError> {
    let time = text
        .parse::<Moment>()
        .or_else(|_| format!("{text}T00:00:00Z").parse())
        .ok()
        .and_then(|moment| moment.time());
    let seconds = time.and_then(|time| u32::try_from(time.as_secs()).ok());
    seconds.filter(|seconds| *seconds <= now()).ok_or_else(|| {
        ApiError::bad_request("since must be an age such as 7d or 12h, or a past time such as 2026-01-31T14:00:00Z")
    })
}

pub(super) async fn collect(agent: &Agent, domain: &Label, since: Option<&str>) -> Result<Collected, ApiError> {
    let since = since.map(parse_since).transpose()?;
    let turn = agent
        .recorder
        .queries
        .of(domain)
        .acquire_owned()
        .await
        .map_err(internal)?;
    let view = agent
        .node
        .views
        .read(domain)
        .view
        .ok_or_else(|| domain_not_found(domain))?;
    let retention = view.spec.traffic_history.ok_or_else(|| {
        ApiError::refused(format!(
            "domain {domain} keeps no traffic history: add `trafficHistory: 14d` to its spec, and let the workloads run"
        ))
    })?;
    let oldest = now().saturating_sub(retention.get().as_secs() as u32);
    let period = since.unwrap_or(oldest)..now();
    let first_hour = period.start.max(oldest) / HOUR * HOUR;
    let (mut builder, mut gaps, involved) = (Builder::default(), Gaps::default(), view.involved_hosts());
    // A host that has no endpoint now may have had some.
    let files = stream::iter(agent.node.membership.members()).map(|member| async move {
        (
            member.id,
            if member.liveness == Liveness::Dead {
                None
            } else {
                fetch(agent, member.id, domain).await
            },
        )
    });
    let mut files = files.buffer_unordered(CONCURRENT_HOSTS);
    while let Some((host, bytes)) = files.next().await {
        let Some(bytes) = bytes else {
            gaps.add(&agent.name(host), GapReason::Unreachable, period.clone());
            continue;
        };
        blocking(|| {
            let mut frame = Frame::merge(bytes, first_hour);
            let is_relevant = involved.contains(&host) || !frame.history.records.is_empty();
            builder.add(std::mem::take(&mut frame.history));
            if builder.records.len() > RECORDS_MAX + RECORDS_MAX / 4 {
                let mut history = std::mem::take(&mut builder).finish();
                frame.overflows.extend(history.truncate(RECORDS_MAX));
                builder = history.into();
            }
            if is_relevant {
                gaps.add_host(&agent.name(host), frame, first_hour, period.clone());
            }
        });
    }
    Ok(Collected {
        view,
        history: blocking(|| builder.finish()),
        gaps: gaps.0.into_values().collect(),
        _turn: turn,
    })
}

/// A host's whole file.
async fn fetch(agent: &Agent, host: NodeId, domain: &Label) -> Option<Vec<u8>> {
    let (mut bytes, mut inode) = (Vec::new(), 0);
    loop {
        let call = Call::History(domain.clone(), bytes.len() as u64);
        // The first attempt may time out while the host compacts its files, or while this task merges another's.
        let chunk: Chunk = match agent.call(host, &call).await {
            Some(answer) => answer.ok()?,
            None => agent.call(host, &call).await?.ok()?,
        };
        if std::mem::replace(&mut inode, chunk.inode) != chunk.inode && !bytes.is_empty() {
            bytes.clear();
            continue;
        }
        bytes.extend_from_slice(&chunk.bytes);
        if chunk.is_last() {
            return Some(bytes);
        }
    }
}

impl Gaps {
    fn add_host(&mut self, host: &str, frame: Frame, first_hour: u32, period: Range<u32>) {
        let mut covered_until = period.start;
        for recorded in frame.recorded {
            if recorded.start.max(first_hour) > covered_until {
                self.add(
                    host,
                    GapReason::NotRecorded,
                    covered_until..recorded.start.max(first_hour),
                );
            }
            covered_until = covered_until.max(recorded.end);
        }
        if covered_until.saturating_add(GAP_MIN) < period.end {
            self.add(host, GapReason::NotRecorded, covered_until..period.end);
        }
        for overflow in frame.overflows {
            self.add(host, GapReason::Overflow, overflow);
        }
    }

    fn add(&mut self, host: &str, reason: GapReason, period: Range<u32>) {
        let (from, to) = (timestamp(period.start), timestamp(period.end));
        let first = HistoryGap {
            hosts: Vec::new(),
            from: from.clone(),
            to: to.clone(),
            reason,
        };
        let gap = self
            .0
            .entry((reason, period.start / HOUR, period.end / HOUR))
            .or_insert(first);
        (gap.from, gap.to) = (from.min(gap.from.clone()), to.max(gap.to.clone()));
        if let Err(position) = gap.hosts.binary_search_by(|other| other.as_str().cmp(host)) {
            gap.hosts.insert(position, host.into());
        }
    }
}
