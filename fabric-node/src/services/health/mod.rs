//! Checks the local backends of load balancers and publishes the results as facts.

mod probe;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use datapath::ServiceSender;
use membership::id::Scope;
use membership::record::{BATCH_RECORDS_MAX, Key};
use membership::service::FactWrite;
use overlay::fact::{Content as _, FactKind};
use overlay::forwarding::edge::Edge;
use overlay::name::DomainName;
use overlay::object::load_balancer::HealthCheckType;
use overlay::view::edge::Checks;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::probe::Replies;
use self::probe::Target;
use super::frame::Envelope;
use crate::api::types::error::ApiError;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::directory::Content;

/// Delay that batches results, to limit the rate of fact writes.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Checks per second of one domain on one host.
const RATE_MAX: f64 = 1000.0;
const RETRY: Duration = Duration::from_secs(10);

/// The task of each target and its latest result. Load balancers with the same check share one.
type Running = HashMap<Target, (AbortOnDropHandle<()>, Option<bool>)>;

pub(super) async fn run(local: Arc<LocalEndpoints>, sender: Arc<ServiceSender>, replies: Replies) {
    let (mut applied, mut running) = (local.context.reconcile.applied(), Running::new());
    let (report, mut results) = mpsc::unbounded_channel();
    // The first pass covers all domains, to withdraw the results of an earlier run of the daemon.
    let mut published = local.views.domains();
    // A target's task ends only by a panic.
    while !running.values().any(|(task, _)| task.is_finished()) {
        let (wanted, mut before) = (
            throttle(targets(&local.context.reconcile.directory.read())),
            std::mem::take(&mut running),
        );
        for (_, target) in wanted.values().flatten() {
            let start = || {
                (
                    AbortOnDropHandle::new(tokio::spawn(target.clone().watch(
                        sender.clone(),
                        replies.clone(),
                        report.clone(),
                    ))),
                    None,
                )
            };
            running
                .entry(target.clone())
                .or_insert_with(|| before.remove(target).unwrap_or_else(start));
        }
        drop(before);
        published.extend(wanted.keys().cloned());
        for domain in published.clone() {
            match publish(
                &local,
                &domain,
                wanted.get(&domain).map_or(&[], Vec::as_slice),
                &running,
            )
            .await
            {
                Ok(()) if wanted.contains_key(&domain) => {}
                Ok(()) => drop(published.remove(&domain)),
                Err(error) => tracing::warn!(%domain, error = error.message, "cannot publish health checks"),
            }
        }
        tokio::time::sleep(BATCH_DELAY).await;
        let mut changes = Vec::new();
        tokio::select! {
            _ = tokio::time::timeout(RETRY, applied.changed()) => {}
            _ = results.recv_many(&mut changes, usize::MAX) => {}
        }
        for (target, passes) in changes {
            running.entry(target).and_modify(|(_, result)| *result = Some(passes));
        }
    }
}

/// Each domain's targets, with the key of their load balancer's fact.
fn targets(content: &Content) -> BTreeMap<DomainName, Vec<(Key, Target)>> {
    let mut targets: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let has_checks = |edge: &Edge| {
        edge.balancers
            .values()
            .any(|balancer| balancer.spec.health_check.is_some())
    };
    let edges = content.domains.iter().map(|(name, domain)| (name, &domain.edge));
    let edges = BTreeMap::from_iter(edges.filter(|(_, edge)| has_checks(edge)));
    for workload in content.workloads.values().filter(|it| !it.port.options.standby) {
        let Some(edge) = edges.get(&workload.domain) else {
            continue;
        };
        let served = edge
            .members
            .get(&workload.name)
            .into_iter()
            .flat_map(|member| &member.serves);
        let checked = served.filter_map(|(name, address, mac)| {
            let (spec, network) = (&edge.balancers.get(name)?.spec, &workload.network);
            let check = spec.health_check.as_ref()?;
            let mut near = [address]
                .into_iter()
                .chain(workload.port.addresses.keys())
                .filter(|it| it.is_ipv4() == address.is_ipv4());
            let envelope = Envelope {
                from_mac: network.mac,
                to_mac: mac.octets(),
                from: (near.find_map(|it| network.service_address(*it))?, 0).into(),
                to: (*address, spec.health_port()?).into(),
            };
            let path =
                (check.kind == HealthCheckType::Http).then(|| check.path.clone().unwrap_or_else(|| "/".to_owned()));
            Some((
                Checks::key(name),
                Target {
                    port: workload.id,
                    envelope,
                    path,
                    interval: check.period(),
                    is_udp: check.kind == HealthCheckType::Udp,
                    timeout: check.time_limit(),
                    rise: check.rise.map_or(1, |count| count.get()),
                    fall: check.fall.map_or(2, |count| count.get()),
                },
            ))
        });
        checked.for_each(|it| targets.entry(workload.domain.clone()).or_default().push(it));
    }
    targets
}

/// The factor by which a domain's checks on this host exceed [`RATE_MAX`], rounded up to a power of two so that it
/// rarely changes. 1 if they do not.
fn slowdown(targets: &[(Key, Target)]) -> u32 {
    let distinct: HashSet<_> = targets.iter().map(|(_, it)| it).collect();
    let rate: f64 = distinct.iter().map(|it| it.interval.as_secs_f64().recip()).sum();
    ((rate / RATE_MAX).ceil() as u32).next_power_of_two()
}

/// Lengthens the intervals of each domain that exceeds its share.
fn throttle(mut targets: BTreeMap<DomainName, Vec<(Key, Target)>>) -> BTreeMap<DomainName, Vec<(Key, Target)>> {
    for own in targets.values_mut() {
        let factor = slowdown(own);
        own.iter_mut().for_each(|(_, it)| it.interval *= factor);
    }
    targets
}

/// A message for the domain, if its checks on this host are throttled.
pub(crate) fn excess(content: &Content, domain: &DomainName) -> Option<String> {
    let factor = slowdown(targets(content).get(domain)?);
    (factor > 1)
        .then(|| format!("health checks exceed {RATE_MAX} per second, so their intervals are {factor} times as long"))
}

/// Writes the facts that differ. A target without a result keeps the published one, so that a restart changes nothing.
async fn publish(
    local: &LocalEndpoints,
    domain: &DomainName,
    targets: &[(Key, Target)],
    running: &Running,
) -> Result<(), ApiError> {
    let (scope, here) = (Scope::Domain(domain.clone()), local.membership.id());
    let old: BTreeMap<Key, Checks> = local.membership.read(|replica| {
        let own = replica
            .facts_from(&scope, here)
            .filter(|it| FactKind::HealthChecks.matches(&it.key));
        own.filter_map(|it| Some((it.key.clone(), Checks::decode(it.body.as_ref()?).ok()?)))
            .collect()
    });
    let mut new: BTreeMap<&Key, Checks> = BTreeMap::new();
    for (key, target) in targets {
        let address = target.envelope.to.ip();
        if let Some(passes) = running[target].1.or_else(|| old.get(key)?.0.get(&address).copied()) {
            new.entry(key).or_default().0.insert(address, passes);
        }
    }
    let mut writes: Vec<_> = old
        .keys()
        .filter(|key| !new.contains_key(key))
        .map(|key| FactWrite {
            key: key.clone(),
            body: None,
        })
        .collect();
    for (key, checks) in new.into_iter().filter(|(key, checks)| old.get(*key) != Some(checks)) {
        writes.push(FactWrite {
            key: key.clone(),
            body: Some(checks.encode()?),
        });
    }
    for batch in writes.chunks(BATCH_RECORDS_MAX) {
        local.membership.write_facts(scope.clone(), batch.to_vec()).await?;
    }
    Ok(())
}
