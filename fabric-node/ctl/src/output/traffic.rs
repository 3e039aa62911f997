//! The traffic history, proposals and unused rules as text.

use fabric_client::types::traffic::{GapReason, HistoryGap, PastEnd, PastTraffic, Proposal, UnusedRule, UnusedRules};
use overlay::object::SecurityPolicySpec;
use serde_json::json;

use super::observe::{rule, word};
use super::specs;
use super::tables::grid;

const REVIEW_MAX: usize = 20;

pub(crate) fn table(past: &PastTraffic, limit: usize) -> String {
    let end = |end: &PastEnd| match end.name.as_ref().or(end.dns_name.as_ref()) {
        Some(name) => format!("{} ({name})", end.address),
        None => end.address.to_string(),
    };
    let rows = past.connections.iter().take(limit).map(|it| {
        let service = if it.port == 0 {
            it.protocol.clone()
        } else {
            format!("{}/{}", it.protocol, it.port)
        };
        let rules = Vec::from_iter(it.rules.iter().map(rule)).join(", ");
        vec![
            it.last_seen.clone(),
            it.domain.clone(),
            end(&it.source),
            end(&it.destination),
            service,
            word(it.evidence),
            rules,
        ]
    });
    let more = past.total.saturating_sub(rows.len());
    let table = grid(
        &[
            "LAST SEEN",
            "DOMAIN",
            "SOURCE",
            "DESTINATION",
            "SERVICE",
            "EVIDENCE",
            "RULE",
        ],
        rows,
    );
    if more == 0 {
        table
    } else {
        format!("{table}and {more} more\n")
    }
}

pub(crate) fn denied(past: &PastTraffic) -> String {
    let rows = if past.total == 0 {
        String::new()
    } else {
        table(past, usize::MAX)
    };
    format!(
        "\nRecorded connections that this change would deny: {}\n{rows}",
        past.total
    )
}

/// The manifests, after comments on what a reviewer of the file must know.
pub(crate) fn proposal(proposal: &Proposal) -> String {
    let mut notes = vec![format!("Proposed from {} recorded connections.", proposal.records)];
    notes.extend(
        gaps(&proposal.review.gaps)
            .iter()
            .chain(&proposal.warnings)
            .map(|warning| format!("Note: {warning}")),
    );
    if proposal.review.total > 0 {
        notes.push(table(&proposal.review, REVIEW_MAX));
    }
    String::from_iter(
        notes
            .iter()
            .flat_map(|note| note.lines())
            .map(|line| format!("# {line}\n")),
    ) + &proposal.yaml
}

pub(crate) fn unused(unused: &UnusedRules) -> String {
    if unused.rules.is_empty() {
        return "Every allow rule was used.".into();
    }
    let rows = unused.rules.iter().map(|it| {
        [
            vec![it.policy.clone(), format!("{}[{}]", word(it.direction), it.index)],
            cells(it).unwrap_or_default(),
        ]
        .concat()
    });
    grid(&["POLICY", "RULE", "PEER", "TRAFFIC", "DESCRIPTION"], rows)
}

/// A rule's peer, traffic and description, as `describe` shows them.
fn cells(unused: &UnusedRule) -> Option<Vec<String>> {
    let spec: SecurityPolicySpec =
        serde_json::from_value(json!({"appliesTo": {}, word(unused.direction): [unused.rule]})).ok()?;
    Some(
        specs::rows(&[spec.rules.ingress(), spec.rules.egress()].concat())
            .next()?
            .split_off(2),
    )
}

pub(crate) fn gaps(gaps: &[HistoryGap]) -> Vec<String> {
    let warnings = gaps.iter().map(
        |HistoryGap {
             hosts,
             from,
             to,
             reason,
         }| {
            let hosts = hosts.join(", ");
            match reason {
                GapReason::Unreachable => format!("the history is partial: no answer from {hosts}"),
                GapReason::NotRecorded => format!("no history from {from} to {to} on {hosts}"),
                GapReason::Overflow => format!("some records from {from} to {to} exceeded the limits on {hosts}"),
            }
        },
    );
    warnings.collect()
}
