//! Handles a trace request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use membership::id::{Label, NodeId, Scope};
use overlay::forwarding::backends::Health;
use overlay::model::trace::{Path, Stage, Tracer, Tuple};
use overlay::object::Kind;

use super::agent::{Agent, Call};
use super::blame::Blame;
use super::record::{self, ICMP, ICMPV6};
use super::remote::HostHealth;
use super::{blocking, bounded, dns_names, encryption, live, tracer};
use crate::api::types::Path as PathState;
use crate::api::types::error::ApiError;
use crate::api::types::observe::{Coverage, Trace, TracePath, TraceQuery, TraceStep};
use crate::context::Context;
use crate::display::node_names;
use crate::gateway::routing;

const PATHS_MAX: usize = 16;
/// The cluster version that has [`Call::Routing`].
const ROUTING_SINCE: u16 = 8;

pub(crate) async fn trace(
    agent: &Arc<Agent>,
    context: &Context,
    domain: &Label,
    query: TraceQuery,
) -> Result<Trace, ApiError> {
    let timeout = Duration::from_secs(bounded(
        "the timeout in seconds",
        query.timeout_s.unwrap_or(10),
        1..=45,
    )?);
    let mut tracer = add_evpn_routes(context, tracer(&agent.node.views, domain).await?).await?;
    let ends = ends(context, &mut tracer, &query).await?;
    let (tuple, mut coverage) = (tuple(&tracer, &query, ends)?, Coverage::default());
    let zone = zone(&tracer, &query, tuple)?;
    tracer.enter_zone(zone);
    dns_names::add(agent, &mut tracer, [(zone, tuple)].into()).await;
    let first_hosts = hosts(&tracer, &tracer.paths(tuple, None));
    add_host_routing(agent, &mut tracer, tuple, first_hosts).await;
    // No backend health is set yet, so these paths cover all backends.
    let possible = tracer.paths(tuple, None);
    let mut health = agent.health(&hosts(&tracer, &possible), &mut coverage).await;
    encryption::select_paths(tracer.view.spec.encryption, &mut health);
    let names = agent.node.views.node_names();
    add_health(agent, &mut tracer, &possible, &health);
    add_learned_routes(context, &mut tracer, tuple.destination.ip()).await;
    let mut paths = tracer.paths(tuple, None);
    let problems = chain_problems(agent, &tracer, &mut paths).await;
    let mut warnings = warnings(&mut paths, &health, query.live);
    warnings.extend(problems);
    if query.protocol.parse::<u8>().is_ok() {
        warnings.push(format!(
            "{0} is an IP protocol number; for a port, write tcp/{0} or udp/{0}",
            query.protocol
        ));
    }
    if query.live {
        let expected = [paths, possible].concat();
        let sightings = live::watch(
            agent,
            &tracer,
            &expected,
            health.keys().copied().collect(),
            timeout,
            &mut coverage,
        )
        .await?;
        paths = sightings.paths(&tracer, tuple, &expected, &names);
    }
    for path in &mut paths {
        encryption::annotate(tracer.view.spec.encryption, path, &health, query.live);
    }
    paths.sort_by_key(|it| it.reason.is_none());
    if paths.len() > PATHS_MAX {
        warnings.push(format!(
            "only {PATHS_MAX} of {} paths are shown, those with drops first",
            paths.len()
        ));
        paths.truncate(PATHS_MAX);
    }
    let history = agent.node.membership.history(&Scope::Domain(domain.clone())).await?;
    blocking(move || {
        let mut destination = record::end(&tracer.names, tuple.destination);
        destination.dns_names = dns_names::of(&tracer, tuple);
        destination.dns_names.sort_by_key(|name| *name != query.destination);
        let blame = Blame::new(tracer.view.domain, history, &paths);
        Trace {
            protocol: record::protocol_name(tuple.protocol),
            source: record::end(&tracer.names, tuple.source),
            destination,
            live: query.live,
            allowed: paths.first().is_some_and(|it| it.reason.is_none()),
            paths: paths.into_iter().map(|it| annotate(it, &blame, &names)).collect(),
            warnings,
            coverage,
        }
    })
    .await
}

/// The addresses of the source and of the destination, which may be an outside name that the source has looked up.
async fn ends(context: &Context, tracer: &mut Tracer, query: &TraceQuery) -> Result<[Vec<IpAddr>; 2], ApiError> {
    let from = record::addresses(tracer, &query.source)?;
    let (mut unknown, source) = match (record::addresses(tracer, &query.destination), from.first()) {
        (Err(unknown), Some(source)) => (unknown, *source),
        (to, _) => return Ok([from, to?]),
    };
    tracer.enter_zone(record::zone_of_endpoint(tracer, &query.source).unwrap_or(0));
    match dns_names::addresses(context, tracer, source, &query.destination).await {
        Some(to) if !to.is_empty() => return Ok([from, to]),
        Some(_) => unknown.message += &format!(", and {} has not looked it up recently", query.source),
        None => {}
    }
    Err(unknown)
}

fn tuple(tracer: &Tracer, query: &TraceQuery, ends: [Vec<IpAddr>; 2]) -> Result<Tuple, ApiError> {
    let is_number = |text: &str| text.parse::<u16>().is_ok();
    let (name, port) = match query.protocol.split_once(['/', ':']) {
        Some((port, name)) if is_number(port) && !is_number(name) => (name, Some(port)),
        Some((name, port)) => (name, Some(port)),
        None if query.protocol.parse::<u16>().is_ok_and(|port| port > 255) => ("tcp", Some(&*query.protocol)),
        None => (&*query.protocol, None),
    };
    let (protocol, port) = match (record::protocol_number(name), port.map(str::parse::<u16>)) {
        (Ok(protocol @ (6 | 17 | 132)), Some(Ok(port @ 1..))) => (protocol, port),
        (Ok(protocol), None) if !matches!(protocol, 6 | 17 | 132) => (protocol, 0),
        _ => {
            return Err(ApiError::bad_request(
                "write tcp/PORT, udp/PORT or sctp/PORT with a port of 1 to 65535, icmp, or a protocol number",
            ));
        }
    };
    let (source, destination) = choose_addresses(tracer, query, ends, query.ipv6 || protocol == ICMPV6)?;
    let protocol = if protocol == ICMP && source.is_ipv6() {
        ICMPV6
    } else {
        protocol
    };
    Ok(Tuple {
        protocol,
        source: (source, 0).into(),
        destination: (destination, port).into(),
    })
}

/// The conntrack zone in which the trace starts. Names decide, because addresses may exist in several zones.
fn zone(tracer: &Tracer, query: &TraceQuery, tuple: Tuple) -> Result<u32, ApiError> {
    let [from, to] = [&query.source, &query.destination].map(|it| record::zone_of_endpoint(tracer, it));
    let address = tuple.destination.ip();
    if from.zip(to).is_some_and(|(from, to)| from != to) && !tracer.is_outside(address) {
        return Err(ApiError::refused(format!(
            "no router joins the networks of {} and {}; to see where its packets go, trace to {address}",
            query.source, query.destination
        )));
    }
    let by_address = || {
        [tuple.source.ip(), address]
            .into_iter()
            .filter_map(|it| tracer.zone_of_address(it))
            .max()
    };
    Ok(from.or(to).or_else(by_address).unwrap_or(0))
}

/// Chooses the source and destination address. Prefers a pair on the same side of the gateway, and then IPv4.
fn choose_addresses(
    tracer: &Tracer,
    query: &TraceQuery,
    [from, mut to]: [Vec<IpAddr>; 2],
    ipv6: bool,
) -> Result<(IpAddr, IpAddr), ApiError> {
    let member = query
        .destination
        .parse()
        .ok()
        .and_then(|it: Label| tracer.domain.edge.members.get(&it));
    to.extend(member.iter().flat_map(|it| it.floating.values()));
    let pairs = from
        .iter()
        .flat_map(|a| to.iter().map(|b| (*a, *b)))
        .filter(|(a, b)| a.is_ipv6() == b.is_ipv6() && (a.is_ipv6() || !ipv6));
    pairs
        .min_by_key(|(a, b)| (tracer.is_outside(*a) != tracer.is_outside(*b), a.is_ipv6()))
        .ok_or_else(|| {
            ApiError::refused(
                match [(&from, &query.source), (&to, &query.destination)]
                    .iter()
                    .find(|it| it.0.is_empty())
                {
                    Some((_, name)) => format!("{name} has no address, which an endpoint gets when it is attached"),
                    None if ipv6 => "one end has no IPv6 address".into(),
                    None => "the two ends have no address family in common".into(),
                },
            )
        })
}

/// The hosts on these paths, with all nodes of their gateways.
fn hosts(tracer: &Tracer, paths: &[Path]) -> BTreeSet<NodeId> {
    let used = |name| {
        paths
            .iter()
            .flat_map(|it| &it.steps)
            .any(|it| matches!(&it.object, Some((Kind::Gateway, it)) if it == name))
    };
    let gateways = tracer
        .view
        .edge
        .gateways
        .iter()
        .filter(|((_, name), _)| used(name))
        .flat_map(|(_, it)| it.nodes.iter().flatten());
    paths.iter().flat_map(|it| &it.hosts).chain(gateways).copied().collect()
}

/// Sets the active gateway nodes and the backend health in the tracer.
fn add_health(agent: &Agent, tracer: &mut Tracer, paths: &[Path], health: &BTreeMap<NodeId, HostHealth>) {
    let (names, domain) = (agent.node.views.node_names(), &tracer.view.domain);
    let id = |name: &str| names.iter().find(|it| it.1.as_str() == name).map(|it| *it.0);
    for report in health.values().flat_map(|it| &it.1).filter(|it| it.domain == *domain) {
        let active = tracer.active.entry(report.gateway.clone()).or_default();
        if report.announces || active.is_none() {
            *active = report.active.iter().flat_map(|it| it.split(',')).find_map(id);
        }
    }
    let peers = paths
        .first()
        .and_then(|it| health.get(it.hosts.first()?))
        .into_iter()
        .flat_map(|it| &it.0);
    let down = peers
        .filter(|it| it.path == PathState::Down)
        .filter_map(|it| id(&it.name))
        .collect();
    tracer.domain.edge.health = agent
        .node
        .membership
        .read(|replica| Health::read(replica, domain, &tracer.domain.edge, down));
}

/// Asks these hosts, and those that may have the destination as a node port, what they do with the destination.
async fn add_host_routing(agent: &Agent, tracer: &mut Tracer, tuple: Tuple, mut hosts: BTreeSet<NodeId>) {
    hosts.extend(tracer.node_port_hosts(tuple));
    let membership = &agent.node.membership;
    hosts.retain(|host| *host == membership.id() || membership.upgrade().agreed >= ROUTING_SINCE);
    let reports = agent
        .call_all(&hosts, &Call::Routing(tuple), &mut Coverage::default())
        .await;
    let reports = reports
        .into_iter()
        .map(|(host, report)| ((host, tuple.destination.ip()), report));
    tracer.routing = reports.collect();
}

/// Compiles the domain again with the external machines, if a network uses EVPN.
async fn add_evpn_routes(context: &Context, mut tracer: Tracer) -> Result<Tracer, ApiError> {
    for segment in tracer.domain.networks.values().filter(|it| it.stretch.is_some()) {
        let reports = routing::evpn_reports(context, &tracer.view.domain, segment.vni).await;
        tracer.view.evpn.insert(segment.vni, routing::merge(reports));
    }
    match tracer.view.evpn.is_empty() {
        true => Ok(tracer),
        false => blocking(|| Tracer::new(tracer.view)).await,
    }
}

/// Sets the routes to `destination` of the gateway nodes that use BGP, and prefers a node that has one.
async fn add_learned_routes(context: &Context, tracer: &mut Tracer, destination: IpAddr) {
    let gateways = tracer.view.edge.gateways.iter().filter(|(_, it)| it.spec.bgp.is_some());
    let nodes = gateways.clone().flat_map(|(_, it)| it.nodes.iter().flatten().copied());
    let reports = routing::bgp_reports(context, nodes.collect(), Some(destination)).await;
    let has_router = |node: &NodeId| {
        reports
            .get(node)
            .is_some_and(|it| it.has_router[usize::from(destination.is_ipv4())])
    };
    for ((_, name), gateway) in gateways {
        if let Some(Some(active)) = tracer
            .active
            .get_mut(name)
            .filter(|it| !it.as_ref().is_some_and(has_router))
        {
            *active = gateway
                .nodes
                .iter()
                .flatten()
                .copied()
                .find(has_router)
                .unwrap_or(*active);
        }
    }
    for (node, report) in reports {
        let routes = report.learned.into_iter().take(1).filter(|(_, hops)| !hops.is_empty());
        tracer
            .learned
            .insert(node, routes.map(|(prefix, hops)| (prefix, hops.join(", "))).collect());
    }
}

/// Collects the problems that hosts report for the chain steps on these paths, and adds a caveat to each affected
/// verdict.
async fn chain_problems(agent: &Agent, tracer: &Tracer, paths: &mut [Path]) -> BTreeSet<String> {
    let chains = |path: &Path| {
        let steps = path.steps.iter().filter(|it| it.stage == Stage::Chain);
        Vec::from_iter(steps.filter_map(|it| Some((it.host?, it.object.as_ref()?.1.clone()))))
    };
    let hosts = paths.iter().flat_map(chains).map(|(host, _)| host).collect();
    let call = Call::ChainProblems(tracer.view.domain.clone());
    let reports: BTreeMap<NodeId, Vec<(Label, String)>> = agent.call_all(&hosts, &call, &mut Coverage::default()).await;
    let mut all = BTreeSet::new();
    for path in paths.iter_mut().filter(|it| it.reason.is_none()) {
        let problems = Vec::from_iter(chains(path).into_iter().flat_map(|(host, chain)| {
            let own = reports.get(&host).into_iter().flatten().filter(move |it| it.0 == chain);
            own.map(|(chain, problem)| format!("Chain {chain}, {problem}"))
        }));
        if let Some(verdict) = path.steps.last_mut().filter(|_| !problems.is_empty()) {
            verdict.message += ", unless the failing chain step drops it";
        }
        all.extend(problems);
    }
    all
}

/// Collects warnings about the paths. Also amends the verdict of an allowed path whose underlay is down.
fn warnings(paths: &mut [Path], health: &BTreeMap<NodeId, HostHealth>, live: bool) -> Vec<String> {
    let down = BTreeSet::from_iter(paths.iter_mut().filter(|it| it.reason.is_none()).filter_map(|path| {
        let peer = path.hosts.windows(2).find_map(|hop| {
            health
                .get(&hop[0])?
                .0
                .iter()
                .find(|it| it.path == PathState::Down && it.id == hop[1].to_string())
        })?;
        let (problem, verdict) = (
            format!("the underlay path to {} is down", peer.name),
            path.steps.last_mut()?,
        );
        verdict.message = format!("would be {}, but {problem}", verdict.message);
        Some(problem)
    }));
    let passed = paths.iter().filter(|it| !live && it.reason.is_none());
    let chained = passed.flat_map(|it| &it.steps).any(|it| it.stage == Stage::Chain);
    let chained = chained.then(|| "a function or appliance may still drop packets; a live trace shows that".into());
    down.into_iter().chain(chained).collect()
}

fn annotate(path: Path, blame: &Blame, names: &BTreeMap<NodeId, Label>) -> TracePath {
    let route = Vec::from_iter(
        path.steps
            .iter()
            .filter_map(|it| it.object.as_ref())
            .map(|(kind, name)| kind.key(name)),
    );
    let steps = path.steps.into_iter().map(|step| {
        let rule = step.decision.map(Into::into);
        let decides = rule.is_some() || step.stage == Stage::Verdict && path.reason.is_some();
        TraceStep {
            host: node_names(step.host.as_slice(), names).pop(),
            stage: step.stage,
            change: step
                .object
                .as_ref()
                .filter(|_| decides)
                .and_then(|(kind, name)| blame.origin(&kind.key(name), rule.as_ref())),
            object: step.object.map(|(kind, name)| format!("{kind}/{name}")),
            message: step.message,
            rule,
        }
    });
    let by_policy = matches!(path.reason, None | Some("policy")) && !path.checks.is_empty();
    TracePath {
        steps: steps.collect(),
        reason: path.reason.map(Into::into),
        since: by_policy.then(|| blame.reversal(&path.checks, &route)).flatten(),
    }
}
