//! Tables of traces and flows.

use bytesize::ByteSize;
use fabric_client::types::observe::{
    Coverage, DecidingRule, DecidingStep, Flow, Flows, ObjectChange, Trace, TracePath, Traffic,
};
use serde::Serialize;

use super::tables::{grid, printable};

pub(crate) fn trace(trace: &Trace) -> String {
    let verdict = match (trace.allowed, trace.live) {
        (true, false) => "allowed",
        (false, false) => "denied",
        (true, true) => "delivered",
        (false, true) if trace.paths.is_empty() => "no packet seen",
        (false, true) => trace.paths[0]
            .reason
            .as_deref()
            .filter(|it| matches!(*it, "lost" | "unobserved"))
            .unwrap_or("dropped"),
    };
    let partial = if trace.coverage.partial { " (partial)" } else { "" };
    format!(
        "{} {} -> {}: {verdict}{partial}\n",
        trace.protocol, trace.source, trace.destination
    ) + &String::from_iter(trace.paths.iter().map(path))
}

fn path(path: &TracePath) -> String {
    let rows = path.steps.iter().flat_map(|it| {
        let step = vec![
            or_dash(it.host.clone()),
            word(it.stage).replace('_', " "),
            or_dash(it.object.clone()),
            it.message.clone(),
        ];
        let origin = it
            .change
            .as_ref()
            .map(|it| ["", "", "", &change(it)].map(String::from).into());
        [step].into_iter().chain(origin)
    });
    let since = path.since.iter().map(|it| {
        let verdict = if path.reason.is_none() { "Allowed" } else { "Denied" };
        printable(&format!("{verdict} since {}/{} was {}", it.kind, it.name, change(it))) + "\n"
    });
    format!(
        "\n{}{}",
        grid(&["HOST", "STEP", "OBJECT", "RESULT"], rows),
        String::from_iter(since)
    )
}

fn change(it: &ObjectChange) -> String {
    format!("{} by {} at {} ({})", word(it.action), it.author, it.stamp, it.version)
}

pub(crate) fn flows(flows: &[Flow]) -> String {
    let traffic =
        |it: Option<Traffic>| or_dash(it.map(|it| format!("{}/{}", it.packets, ByteSize(it.bytes)).replace(' ', "")));
    let rows = flows.iter().map(|it| {
        vec![
            format!("{:.19}Z", it.last_seen),
            it.domain.clone(),
            it.protocol.clone(),
            it.translated_source
                .iter()
                .fold(it.source.to_string(), |real, it| format!("{real} as {it}")),
            it.original_destination
                .iter()
                .fold(it.destination.to_string(), |real, it| format!("{real} via {it}")),
            it.reason.clone().unwrap_or_else(|| it.state.clone()),
            traffic(it.sent),
            traffic(it.received),
            it.hosts.join(","),
            or_dash(
                it.rules
                    .iter()
                    .map(rule)
                    .chain(it.step.iter().map(step))
                    .reduce(|a, b| format!("{a}, {b}")),
            ),
        ]
    });
    let state = if flows.iter().any(|it| it.reason.is_some()) {
        "REASON"
    } else {
        "STATE"
    };
    grid(
        &[
            "LAST SEEN",
            "DOMAIN",
            "PROTO",
            "SOURCE",
            "DESTINATION",
            state,
            "SENT",
            "RECEIVED",
            "HOSTS",
            "RULE",
        ],
        rows,
    )
}

pub(crate) fn cut(cut: &Flows) -> String {
    match cut.flows.len() {
        0 => String::new(),
        count => format!(
            "\nOpen connections that this change would cut: {count}\n{}",
            flows(&cut.flows)
        ),
    }
}

/// Warnings that a result is incomplete, because hosts did not answer or the limit was reached.
pub(crate) fn gaps(coverage: &Coverage, more: bool) -> Vec<String> {
    let hosts = Vec::from_iter(coverage.unreachable.iter().cloned()).join(", ");
    let partial = coverage
        .partial
        .then(|| format!("the result is partial: no answer from {hosts}"));
    partial
        .into_iter()
        .chain(more.then(|| "there are more flows than the limit, and some are left out".into()))
        .collect()
}

pub(super) fn rule(it: &DecidingRule) -> String {
    let (index, verdict) = (
        it.index.map(|it| format!("[{it}]")),
        match (it.allows, it.rejects) {
            (true, _) => "",
            (false, true) => " reject",
            (false, false) => " deny",
        },
    );
    format!(
        "{} {}{}{verdict}",
        it.policy.as_deref().unwrap_or("default"),
        word(it.direction),
        index.unwrap_or_default()
    )
}

fn step(it: &DecidingStep) -> String {
    let blocked = it.blocked_name.as_ref().map(|name| format!(" blocks {name}"));
    format!(
        "{} steps[{}] {}{}",
        it.chain,
        it.index,
        it.name,
        blocked.unwrap_or_default()
    )
}

/// The name of a variant in the API.
pub(super) fn word(value: impl Serialize) -> String {
    serde_json::json!(value).as_str().unwrap_or_default().into()
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".into())
}
