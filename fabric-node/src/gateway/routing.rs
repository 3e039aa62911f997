//! Fetches what nodes announce and have learned by BGP and EVPN, and adds it to the status of objects.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;

use datapath::EVPN_MACHINES_MAX;
use futures::future::join_all;
use membership::id::{Label, NodeId};
use overlay::forwarding::ConditionReason;
use overlay::name::Vni;
use overlay::object::GatewaySpec;
use overlay::object::evpn::Evpn;
use overlay::view::evpn::EvpnRoutes;
use serde::Deserialize as _;

use super::status::{RPC_TIMEOUT, add};
use crate::api::reports::BgpReport;
use crate::api::types::routing::{BgpNodeStatus, EvpnHost, EvpnStatus, ExternalMachine, LearnedRoute};
use crate::api::types::{Object, ObjectStatus};
use crate::context::Context;
use crate::display::node_names;
use crate::rpc::Client;

/// Hosts that do not answer are left out.
pub(crate) async fn bgp_reports(
    context: &Context,
    hosts: BTreeSet<NodeId>,
    destination: Option<IpAddr>,
) -> BTreeMap<NodeId, BgpReport> {
    let calls = hosts.into_iter().map(async |host| {
        let report = Client::new(context, host, RPC_TIMEOUT).bgp(destination).await;
        Some((host, report.ok()?))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Hosts that do not answer, or have no port in the network, are left out.
pub(crate) async fn evpn_reports(
    context: &Context,
    domain: &Label,
    vni: Vni,
) -> BTreeMap<NodeId, datapath::EvpnStatus> {
    let calls = context.hosts(domain).into_iter().map(async |host| {
        let report = Client::new(context, host, RPC_TIMEOUT).evpn(vni).await;
        Some((host, report.ok()??))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// What any of the hosts has learned.
pub(crate) fn merge(reports: BTreeMap<NodeId, datapath::EvpnStatus>) -> EvpnRoutes {
    let mut all = EvpnRoutes::default();
    for report in reports.into_values() {
        all.flood.extend(report.routes.flood);
        all.machines.extend(report.routes.machines);
    }
    all
}

pub(super) async fn add_bgp_status(context: &Context, gateways: &mut [Object]) {
    let with_bgp = gateways.iter_mut().filter(|it| it.spec.get("bgp").is_some());
    let gateways =
        Vec::from_iter(with_bgp.filter_map(|it| Some((GatewaySpec::deserialize(&it.spec).ok()?, &mut it.status))));
    if gateways.is_empty() {
        return;
    }
    let ids = BTreeMap::from_iter(context.views.node_names().into_iter().map(|(id, name)| (name, id)));
    let nodes = gateways.iter().flat_map(|(spec, _)| spec.nodes.iter());
    let reports = bgp_reports(context, nodes.filter_map(|it| ids.get(it).copied()).collect(), None).await;
    for (spec, status) in gateways {
        let own = Vec::from_iter(
            spec.nodes
                .iter()
                .filter_map(|it| Some((it, reports.get(ids.get(it)?)?))),
        );
        let needs_default = [0, 1].map(|family| own.iter().any(|(_, it)| it.has_default[family]));
        for (name, report) in own {
            add_bgp_node(status, &spec, name, report, needs_default);
        }
    }
}

/// `needs_default` says in which families one of the nodes has a default route.
fn add_bgp_node(
    status: &mut ObjectStatus,
    spec: &GatewaySpec,
    name: &Label,
    report: &BgpReport,
    needs_default: [bool; 2],
) {
    let own = spec
        .external_prefixes()
        .filter_map(|(_, it)| Some((it, *report.announced.get(&it)?)));
    let (announced, standby): (Vec<_>, Vec<_>) = own.partition(|(_, is_ready)| *is_ready);
    let unrouted = announced
        .iter()
        .chain(&standby)
        .map(|(prefix, _)| prefix.addr().is_ipv4());
    for is_ipv4 in BTreeSet::from_iter(unrouted) {
        let family = usize::from(is_ipv4);
        let missing = match report.has_router[family] {
            false => "route",
            true if needs_default[family] && !report.has_default[family] => "default route",
            true => continue,
        };
        let (version, table) = (if is_ipv4 { 4 } else { 6 }, report.table);
        let message = format!(
            "{name} has learned no IPv{version} {missing}. Check that its BGP sessions are up, that the router sends a \
             default route, and that `ip -{version} route show table {table}` lists it"
        );
        add(status, ConditionReason::NoRoutes, &message);
    }
    let routes = report.learned.iter().map(|(prefix, hops)| LearnedRoute {
        prefix: prefix.to_string(),
        next_hops: hops.clone(),
    });
    status.bgp.push(BgpNodeStatus {
        name: name.to_string(),
        announced: texts(announced.iter().map(|(prefix, _)| prefix)),
        standby: texts(standby.iter().map(|(prefix, _)| prefix)),
        learned_routes: routes.collect(),
        learned_count: report.learned_count,
    });
}

pub(super) async fn add_evpn_status(context: &Context, networks: &mut [Object]) {
    let with_evpn = networks.iter_mut().filter(|it| it.spec.get("evpn").is_some());
    join_all(with_evpn.map(|it| add_evpn_network(context, it))).await;
}

async fn add_evpn_network(context: &Context, network: &mut Object) -> Option<()> {
    let (spec, status) = (Evpn::deserialize(&network.spec["evpn"]).ok()?, &mut network.status);
    let vni = Vni::try_from(u64::from(status.vni?)).ok()?;
    let reports = evpn_reports(context, &network.domain.parse().ok()?, vni).await;
    let names = node_names(&Vec::from_iter(reports.keys().copied()), &context.views.node_names());
    let mut hosts = Vec::new();
    for (name, report) in BTreeMap::from_iter(names.into_iter().zip(reports.values())) {
        for (reason, message) in evpn_conditions(vni, report) {
            add(status, reason, &format!("{name}: {message}"));
        }
        hosts.push(EvpnHost {
            name,
            announced: report.announced,
            learned: report.routes.machines.len(),
            vteps: texts(&report.routes.flood),
        });
    }
    let machines = merge(reports).machines;
    if let Some(address) = machines
        .values()
        .flat_map(|it| &it.addresses)
        .find(|it| !spec.accepts(**it))
    {
        let message = format!("an external machine has {address}, which is not in spec.evpn.accept");
        add(status, ConditionReason::ExternalIgnored, &message);
    }
    let machines = machines.iter().map(|(mac, it)| ExternalMachine {
        mac: mac.to_string(),
        vtep: it.vtep.to_string(),
        addresses: texts(&it.addresses),
    });
    status.evpn = Some(EvpnStatus {
        hosts,
        machines: machines.collect(),
    });
    Some(())
}

fn evpn_conditions(vni: Vni, report: &datapath::EvpnStatus) -> Vec<(ConditionReason, String)> {
    use ConditionReason::{EvpnNotReady, ExternalClaim, ExternalIgnored};
    let mut conditions = Vec::from_iter(report.problem.clone().map(|it| (EvpnNotReady, it)));
    if conditions.is_empty() && (report.is_silent || report.routes.flood.is_empty()) {
        conditions.push((EvpnNotReady, format!(
            "it has no route from a trusted VTEP. Check that its BGP sessions carry l2vpn evpn with advertise-all-vni, and \
             that `vtysh -c 'show evpn vni {vni}'` lists the switches"
        )));
    }
    if let Some((address, vtep)) = &report.claim {
        conditions.push((
            ExternalClaim,
            format!("the VTEP {vtep} has announced {address}, which belongs to an endpoint"),
        ));
    }
    if let Some(vtep) = report.untrusted.first() {
        conditions.push((ExternalIgnored, format!("the VTEP {vtep} is not in spec.evpn.vteps")));
    }
    if report.is_truncated {
        conditions.push((
            ExternalIgnored,
            format!("there are too many routes; a network has up to {EVPN_MACHINES_MAX} external machines"),
        ));
    }
    conditions
}

fn texts(items: impl IntoIterator<Item: Display>) -> Vec<String> {
    items.into_iter().map(|it| it.to_string()).collect()
}
