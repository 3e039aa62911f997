//! Lists a domain's connections or drops across hosts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use membership::id::{Label, NodeId};
use overlay::model::trace::Tracer;
use overlay::text::excerpt;

use super::agent::{Agent, Call};
use super::record::{self, Filter, RECORDS_MAX, Record};
use super::{blocking, bounded, dns_names, tracer};
use crate::api::types::error::ApiError;
use crate::api::types::observe::{Coverage, Flows, FlowsQuery};
use crate::display::node_names;

pub(crate) async fn list(agent: &Agent, domain: &Label, query: FlowsQuery) -> Result<Flows, ApiError> {
    let limit = bounded("the limit", query.limit.unwrap_or(1000), 1..=RECORDS_MAX)?;
    let mut tracer = tracer(&agent.node.views, domain).await?;
    let (mut hosts, mut result) = (tracer.view.involved_hosts(), Flows::default());
    if let Some(name) = &query.host {
        let names = agent.node.views.node_names();
        hosts.retain(|it| names.get(it).is_some_and(|it| it.as_str() == name));
        if hosts.is_empty() {
            return Err(ApiError::not_found(format!(
                "{} has no endpoint or gateway of domain {domain}",
                excerpt(name)
            )));
        }
    }
    let mut named = [&query.endpoint, &query.from, &query.to].into_iter().flatten();
    let zone = named.find_map(|it| record::zone_of_endpoint(&tracer, it));
    tracer.enter_zone(zone.unwrap_or(0));
    let mut records = collect(agent, domain, &hosts, filter(&tracer, &query)?, &mut result).await;
    records.retain(|(it, _)| zone.is_none_or(|zone| zone == it.seen.zone));
    result.more |= records.len() > limit;
    let mut records = Vec::from_iter(records.into_iter().take(limit).enumerate());
    // Entering a zone takes time.
    records.sort_by_key(|(_, (it, _))| it.seen.zone);
    dns_names::add(
        agent,
        &mut tracer,
        records
            .iter()
            .map(|(_, (it, _))| (it.seen.zone, it.seen.tuple))
            .collect(),
    )
    .await;
    blocking(move || {
        let flows = records.into_iter().map(|(position, (mut record, hosts))| {
            tracer.enter_zone(record.seen.zone);
            // The current rules apply to open connections too.
            if !query.dropped {
                record.rules = record.paths(&tracer).first().map(record::rules).unwrap_or_default();
            }
            (position, record.into_named_flow(&tracer, hosts))
        });
        result.flows.extend(BTreeMap::from_iter(flows).into_values());
        result
    })
    .await
}

/// Merges the hosts' records of each flow, newest first. Records truncation and unreachable hosts in `result`.
pub(super) async fn collect(
    agent: &Agent,
    domain: &Label,
    hosts: &BTreeSet<NodeId>,
    filter: Filter,
    result: &mut Flows,
) -> Vec<(Record, Vec<String>)> {
    let answers = ask_hosts(agent, domain, hosts, filter, &mut result.coverage).await;
    let (mut merged, names) = (BTreeMap::new(), agent.node.views.node_names());
    for (host, (records, more)) in answers {
        result.more |= more;
        for record in records {
            let seen = record.seen.clone();
            let (first, hosts) = merged
                .entry((seen.zone, seen.tuple, seen.outcome.reason()))
                .or_insert((record.clone(), Vec::new()));
            // After a migration, the former host keeps an outdated entry.
            if seen.time > first.seen.time {
                (first.seen.time, first.seen.outcome, first.rules) = (seen.time, seen.outcome, record.rules);
                first.step = record.step;
            }
            let all = &mut first.seen;
            all.counts = [0, 1].map(|side| all.counts[side].max(seen.counts[side]));
            all.original_destination = all.original_destination.or(seen.original_destination);
            all.translated_source = all.translated_source.or(seen.translated_source);
            hosts.extend(node_names(&[host], &names));
            hosts.sort();
        }
    }
    let mut all = Vec::from_iter(merged.into_values());
    all.sort_by_key(|(it, _)| Reverse(it.seen.time));
    all
}

/// Each host's records, and whether it has more.
async fn ask_hosts(
    agent: &Agent,
    domain: &Label,
    hosts: &BTreeSet<NodeId>,
    filter: Filter,
    coverage: &mut Coverage,
) -> BTreeMap<NodeId, (Vec<Record>, bool)> {
    if agent.node.membership.upgrade().agreed < 7 {
        return agent
            .call_all(hosts, &Call::Flows(domain.clone(), filter), coverage)
            .await;
    }
    let call = Call::FlowsWithSteps(domain.clone(), filter);
    let answers = agent
        .call_all::<(Vec<_>, bool)>(hosts, &call, coverage)
        .await
        .into_iter();
    let join = |(mut record, step, rejects, zone): (Record, _, bool, _)| {
        record.seen.zone = zone;
        record.rules.iter_mut().for_each(|it| it.rejects = rejects);
        Record { step, ..record }
    };
    answers
        .map(|(host, (records, more))| (host, (records.into_iter().map(join).collect(), more)))
        .collect()
}

fn filter(tracer: &Tracer, query: &FlowsQuery) -> Result<Filter, ApiError> {
    let prefixes = |text: &str| match text.parse::<IpNet>() {
        Ok(prefix) => Ok(vec![prefix]),
        Err(_) => {
            let held = tracer
                .names
                .iter()
                .filter(|(_, name)| name.as_str() == text)
                .map(|(ip, _)| *ip);
            record::addresses(tracer, text).map(|own| own.into_iter().chain(held).map(IpNet::from).collect())
        }
    };
    let [either, from, to] =
        [&query.endpoint, &query.from, &query.to].map(|it| it.as_deref().map(prefixes).transpose());
    let protocol = query.protocol.as_deref().map(record::protocol_number).transpose()?;
    Ok(Filter {
        dropped: query.dropped,
        open_since: None,
        either: either?,
        from: from?,
        to: to?,
        protocol,
        port: query.port,
    })
}
