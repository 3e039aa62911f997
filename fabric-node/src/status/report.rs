//! Builds the status, peer and drop reports.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use datapath::{AuditCount, Counts, PathState, PathVerdict, QuotaUse};
use membership::id::{NodeId, Scope};
use membership::service::Member;
use overlay::cluster::Cluster;
use overlay::forwarding;
use overlay::forwarding::ConditionReason;

use super::encryption::Report;
use super::path_ranking::worst_paths;
use super::sources::StatusSources;
use super::unknown::UnknownRecords;
use super::{neighbours, quarantined};
use crate::api::types::encryption::PeerEncryption;
use crate::api::types::{
    Alarm, Audit, ClusterStatus, Condition, Connections, DatapathStatus, Device, Direction, DomainStatus, Drop, Hook,
    Loss, LostPeer, NodeStatus, Path, Peer, PeerCounts, PeerState, SelfTest, Status, Underlay,
};
use crate::display::{name_nodes, node_names, peer_state};
use crate::reconcile::applied::{AppliedDomain, AppliedState};
use crate::reconcile::initial_sync::CUTOVER_TIMEOUT;
use crate::reconcile::views::ViewReader;
use crate::reconcile::waiting_ports;
use crate::wallclock;

/// A hitless upgrade whose cutover is pending for this long raises an alarm.
const CUTOVER_ALARM_DELAY: Duration = Duration::from_secs(30);

/// The use of a conntrack quota that raises an alarm.
const PRESSURE_PERCENT: u8 = 80;

/// Builds the response to `GET /v1/status`.
pub(crate) fn status(sources: &StatusSources, datapath: datapath::Status, audits: Vec<AuditCount>) -> Status {
    let applied = sources.reconcile.applied().borrow().clone();
    let membership = &sources.membership;
    let cluster = membership.cluster();
    let encryption = Report::read(sources);
    let domains = sources
        .views
        .domains()
        .into_iter()
        .filter_map(|name| domain(&sources.views, &applied, &encryption, &name));
    let peers = all_peers(sources);
    let (waits, pressure) = (
        datapath.waits,
        datapath.fullest_quota.as_ref().and_then(conntrack_pressure),
    );
    let unknown = membership.read(UnknownRecords::scan);
    let bgp_settling = sources.reconcile.gateways.read().bgp.is_settling;
    Status {
        node: node_status(sources),
        cluster: ClusterStatus {
            id: cluster.id.to_string(),
            name: cluster.name.to_string(),
            anchors: cluster.anchors.nodes.iter().map(ToString::to_string).collect(),
            anchor_names: node_names(&cluster.anchors.nodes, &sources.views.node_names()),
            digest: sources.views.root(&Scope::System).to_string(),
        },
        peers: counts(&peers),
        lost_peers: lost_peers(&peers),
        paths: worst_paths(&peers),
        domains: domains.collect(),
        datapath: datapath_status(datapath),
        audits: audits.into_iter().map(audit).collect(),
        alarms: membership
            .alarms()
            .into_iter()
            .map(of_membership)
            .chain(alarms(&applied))
            .chain(pressure)
            .chain(neighbours::alarm())
            .chain(encryption.alarm(sources))
            .chain(waits.and_then(|waits| cutover_alarm(waits, &applied)))
            .chain(clash_alarms(&sources.views.cluster()))
            .chain(unknown.alarm())
            .chain(quarantined::alarms(sources))
            .chain(sources.discovery.borrow().clone())
            .chain(sources.store.alarm())
            .collect(),
        counters: membership
            .counters()
            .into_iter()
            .chain(sources.refusals.counters())
            .chain([("records_unknown", unknown.count())])
            .map(|(name, count)| (name.to_owned(), count))
            .collect(),
        encryption: encryption.status(),
        bgp_settling,
    }
}

fn node_status(sources: &StatusSources) -> NodeStatus {
    let addresses = &sources.addresses;
    let tunnel = addresses
        .ipv4
        .map(|ip| ip.to_string())
        .into_iter()
        .chain(addresses.ipv6.map(|ip| ip.to_string()));
    NodeStatus {
        id: sources.membership.id().to_string(),
        name: sources.views.node_name(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        addresses: addresses.advertise.iter().map(ToString::to_string).collect(),
        tunnel: tunnel.collect(),
        tunnel_port: sources.tunnel_port,
        uptime_s: sources.started.elapsed().as_secs(),
        certificate_left_s: sources.membership.certificate_left(wallclock::since_epoch()).as_secs(),
    }
}

/// The nodes other than this one, by name, with the paths to them.
pub(crate) fn all_peers(sources: &StatusSources) -> Vec<Peer> {
    let (members, now) = (sources.membership.members(), wallclock::since_epoch());
    let encryption = Report::read(sources);
    peers(
        sources.membership.id(),
        members,
        &sources.paths.merged(),
        |host| encryption.peer(host),
        now,
    )
}

fn peers(
    here: NodeId,
    members: Vec<Member>,
    paths: &BTreeMap<NodeId, PathState>,
    encryption: impl Fn(NodeId) -> Option<PeerEncryption>,
    now: Duration,
) -> Vec<Peer> {
    let micros = |time: Duration| u64::try_from(time.as_micros()).ok();
    let peer = |member: Member| {
        let known = paths.get(&member.id).copied().unwrap_or_default();
        Peer {
            id: member.id.to_string(),
            name: member.record.name.to_string(),
            state: peer_state(member.liveness),
            addresses: member.record.addresses.iter().map(ToString::to_string).collect(),
            rtt_us: known.rtt.or(member.rtt).and_then(micros),
            path: path(known.verdict),
            loss_percent: known.loss_percent,
            path_mtu: known.mtu,
            certificate_left_s: member.certificate_left(now).map(|left| left.as_secs()),
            encryption: encryption(member.id),
        }
    };
    let mut peers: Vec<Peer> = members
        .into_iter()
        .filter(|member| member.id != here)
        .map(peer)
        .collect();
    peers.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    peers
}

fn path(verdict: PathVerdict) -> Path {
    match verdict {
        PathVerdict::Up => Path::Up,
        PathVerdict::Down => Path::Down,
        PathVerdict::Unknown => Path::Unknown,
    }
}

/// Classifies the peers with a failure. Gossip shows whether the daemon is up, and probes whether the path is.
fn lost_peers(peers: &[Peer]) -> Vec<LostPeer> {
    let what = |peer: &Peer| match (peer.state, peer.path) {
        (PeerState::Dead, Path::Up) => Some(Loss::DaemonGone),
        (PeerState::Dead, Path::Down) => Some(Loss::HostGone),
        (PeerState::Dead, Path::Unknown) => Some(Loss::NotProbed),
        (PeerState::Live | PeerState::Suspect, Path::Down) => Some(Loss::PathDown),
        (PeerState::Live | PeerState::Suspect, Path::Up | Path::Unknown) => None,
    };
    let lost = |peer: &Peer| {
        Some(LostPeer {
            id: peer.id.clone(),
            name: peer.name.clone(),
            state: peer.state,
            path: peer.path,
            what: what(peer)?,
        })
    };
    peers.iter().filter_map(lost).collect()
}

fn counts(peers: &[Peer]) -> PeerCounts {
    let count = |state| peers.iter().filter(|peer| peer.state == state).count();
    PeerCounts {
        live: count(PeerState::Live),
        suspect: count(PeerState::Suspect),
        dead: count(PeerState::Dead),
    }
}

/// Returns `None` for a deleted domain.
fn domain(
    view_reader: &ViewReader,
    applied: &AppliedState,
    encryption: &Report,
    name: &overlay::name::DomainName,
) -> Option<DomainStatus> {
    let seen = view_reader.read(name);
    let view = seen.view?;
    let applied_domain = applied.domains.get(name);
    let here = applied_domain.map_or(0, |it| it.ports.len() - waiting_ports(it).len());
    let mut conditions = applied_domain.map(conditions).unwrap_or_default();
    conditions.extend(encryption.condition(&view));
    name_nodes(&mut conditions, &encryption.names);
    Some(DomainStatus {
        name: name.to_string(),
        networks: view.networks.len(),
        endpoints: view.endpoints.len(),
        attached: view
            .endpoints
            .values()
            .filter(|endpoint| endpoint.attachment.is_some())
            .count(),
        here,
        programmed: applied_domain.is_some_and(|it| it.root == seen.root) && !applied.failures.contains_key(name),
        digest: seen.root.to_string(),
        conditions,
    })
}

/// The conditions of all objects of a domain, plus one for each endpoint whose interface is missing or unusable.
/// `NotAttached` is shown only on the endpoint itself, because it is normal before the workload starts.
fn conditions(applied_domain: &AppliedDomain) -> Vec<Condition> {
    let objects = applied_domain.conditions.iter().flat_map(|((kind, name), conditions)| {
        let notable = conditions
            .iter()
            .filter(|condition| !condition.is(ConditionReason::NotAttached));
        notable.map(move |condition| Condition {
            reason: condition.reason.to_owned(),
            message: format!("{kind} {name}: {}", condition.message),
        })
    });
    let ports = waiting_ports(applied_domain)
        .into_iter()
        .map(|(endpoint, why)| Condition::new(ConditionReason::PortWaiting, format!("Endpoint {endpoint}: {why}")));
    objects.chain(ports).collect()
}

fn datapath_status(status: datapath::Status) -> DatapathStatus {
    let hook = |hook: datapath::Hook| Hook {
        interface: hook.interface,
        program: hook.program.to_owned(),
        mechanism: hook.mechanism.to_owned(),
    };
    let Counts {
        connections,
        half_open,
        flows,
        connections_full,
        vxlan_reserved,
    } = status.counts;
    DatapathStatus {
        connections: Connections {
            established: connections,
            half_open,
            flows,
            full: connections_full,
            capacity: status.capacity,
            quota_percent: status.fullest_quota.as_ref().map_or(0, QuotaUse::percent),
        },
        vxlan_reserved,
        devices: status.devices.into_iter().map(device).collect(),
        self_test: SelfTest {
            done: status.self_test.done,
            problems: status.self_test.problems,
            reached: status.self_test.reached.iter().map(ToString::to_string).collect(),
        },
        kernel: status.kernel,
        hooks: status.hooks.into_iter().map(hook).collect(),
        fallbacks: status.fallbacks,
        underlay: status
            .underlay
            .into_iter()
            .map(|(interface, mtu)| Underlay { interface, mtu })
            .collect(),
    }
}

fn device(device: datapath::Device) -> Device {
    Device {
        name: device.name,
        encapsulation: device.encapsulation.to_owned(),
        port: device.port,
        problem: device.problem,
    }
}

fn audit(count: AuditCount) -> Audit {
    Audit {
        domain: count.domain.to_string(),
        policy: count.policy.to_string(),
        direction: match count.direction {
            forwarding::Direction::Ingress => Direction::Ingress,
            forwarding::Direction::Egress => Direction::Egress,
        },
        rule: count.number,
        packets: count.packets,
        bytes: count.bytes,
    }
}

fn of_membership(alarm: membership::service::Alarm) -> Alarm {
    Alarm {
        name: alarm.name,
        message: alarm.message,
    }
}

fn alarms(applied: &AppliedState) -> Vec<Alarm> {
    let vtep = applied.vtep_error.iter().map(|why| Alarm {
        name: "tunnel-address".to_owned(),
        message: format!("this host cannot publish its tunnel addresses: {why}"),
    });
    let domains = applied.failures.iter().map(|(domain, why)| Alarm {
        name: "not-programmed".to_owned(),
        message: format!("domain {domain} could not be programmed here and will be retried: {why}"),
    });
    vtep.chain(domains).collect()
}

fn conntrack_pressure(quota: &QuotaUse) -> Option<Alarm> {
    let QuotaUse {
        domain,
        endpoint,
        used,
        limit,
    } = quota;
    let owner = endpoint
        .as_ref()
        .map_or_else(|| format!("domain {domain}"), |it| format!("endpoint {domain}/{it}"));
    (quota.percent() >= PRESSURE_PERCENT).then(|| Alarm {
        name: "conntrack-pressure".to_owned(),
        message: format!(
            "{owner} has {used} of {limit} connections on this host; further ones may be evicted while idle: raise \
             `connections` under [datapath] and restart fabric-node"
        ),
    })
}

/// The alarm for a hitless upgrade whose cutover is overdue.
fn cutover_alarm(waits: Duration, applied: &AppliedState) -> Option<Alarm> {
    if waits < CUTOVER_ALARM_DELAY {
        return None;
    }
    let why = match (&applied.cutover_error, applied.unapplied.first()) {
        (Some(why), _) => why.clone(),
        (None, Some(domain)) => format!(
            "domain {domain} could not be programmed here (not-programmed); after {} s the upgrade completes without \
             it and its traffic stops on this host, unless no domain can be programmed",
            CUTOVER_TIMEOUT.as_secs()
        ),
        (None, None) => "domains are being applied".to_owned(),
    };
    Some(Alarm {
        name: "takeover-pending".to_owned(),
        message: format!(
            "the datapath upgrade has been pending for {} s; the previous datapath forwards with the state it had \
             when the daemon started: {why}",
            waits.as_secs()
        ),
    })
}

/// Alarms for hosts whose tunnel address belongs to another host.
fn clash_alarms(cluster: &Cluster) -> Vec<Alarm> {
    // Include the node ID: both may be the same host, reinstalled under the same name.
    let called = |node: &NodeId| match cluster.names.get(node) {
        Some(name) => format!("{name} ({node})"),
        None => node.to_string(),
    };
    let clash = |(node, (address, holder)): (&NodeId, &(IpAddr, NodeId))| Alarm {
        name: "tunnel-address-clash".to_owned(),
        message: format!(
            "{} says it has the tunnel address {address}, which is {}'s: nothing is forwarded to or from {} until one \
             of them gets another address (underlay.ipv4, underlay.ipv6), or is removed if it is gone (`fabricctl node remove`)",
            called(node),
            called(holder),
            called(node)
        ),
    };
    cluster.clashes.iter().map(clash).collect()
}

/// The counters that are not zero, by reason.
pub(crate) fn drops(counts: Vec<datapath::DropCount>) -> Vec<Drop> {
    let line = |count: datapath::DropCount| Drop {
        reason: count.reason.to_owned(),
        domain: count.domain.map(|domain| domain.to_string()),
        endpoint: count.endpoint.map(|endpoint| endpoint.to_string()),
        packets: count.packets,
        bytes: count.bytes,
    };
    let mut drops: Vec<Drop> = counts.into_iter().filter(|count| count.packets > 0).map(line).collect();
    drops.sort();
    drops
}

#[cfg(test)]
mod tests {
    use membership::id::Label;
    use membership::node::NodeRecord;
    use membership::service::Liveness;

    use super::*;

    fn member(seed: u8, name: &str, liveness: Liveness, rtt: Option<Duration>) -> Member {
        let record = NodeRecord {
            name: name.parse::<Label>().expect("a label"),
            certificate: bytes::Bytes::new(),
            addresses: vec!["192.0.2.1:7790".parse().expect("an address")],
            wire: (1, 1),
            intent: true,
            software: String::new(),
        };
        Member {
            id: NodeId::of_key(&[seed; 32]),
            record,
            liveness,
            certain: true,
            rtt,
        }
    }

    #[test]
    fn peers_exclude_self_and_are_sorted_by_name() {
        let members = vec![
            member(1, "me", Liveness::Live, None),
            member(2, "z", Liveness::Dead, None),
            member(3, "a", Liveness::Live, Some(Duration::from_micros(1234))),
        ];
        let up = PathState {
            verdict: PathVerdict::Up,
            rtt: Some(Duration::from_micros(77)),
            loss_percent: Some(0),
            mtu: Some(1500),
        };
        let paths = [(NodeId::of_key(&[2; 32]), up)].into();
        let peers = peers(NodeId::of_key(&[1; 32]), members, &paths, |_| None, Duration::ZERO);
        let seen: Vec<_> = peers
            .iter()
            .map(|peer| (peer.name.as_str(), peer.state, peer.rtt_us))
            .collect();
        assert_eq!(
            seen,
            [("a", PeerState::Live, Some(1234)), ("z", PeerState::Dead, Some(77))],
            "an unprobed peer shows the mesh RTT"
        );
        assert_eq!(
            (peers[0].path, peers[0].loss_percent, peers[0].path_mtu),
            (Path::Unknown, None, None)
        );
        assert_eq!(
            (peers[1].path, peers[1].loss_percent, peers[1].path_mtu),
            (Path::Up, Some(0), Some(1500))
        );
        assert_eq!(
            counts(&peers),
            PeerCounts {
                live: 1,
                suspect: 0,
                dead: 1
            }
        );
    }

    #[test]
    fn lost_peers_distinguish_daemon_host_and_path_failures() {
        let here = NodeId::of_key(&[1; 32]);
        let what = |liveness, verdict| {
            let state = PathState {
                verdict,
                ..PathState::default()
            };
            let paths = [(NodeId::of_key(&[2; 32]), state)].into();
            let peers = peers(
                here,
                vec![member(2, "b", liveness, None)],
                &paths,
                |_| None,
                Duration::ZERO,
            );
            lost_peers(&peers).first().map(|lost| lost.what)
        };
        for (liveness, verdict, expected) in [
            (Liveness::Dead, PathVerdict::Up, Some(Loss::DaemonGone)),
            (Liveness::Dead, PathVerdict::Down, Some(Loss::HostGone)),
            (Liveness::Dead, PathVerdict::Unknown, Some(Loss::NotProbed)),
            (Liveness::Live, PathVerdict::Down, Some(Loss::PathDown)),
            (Liveness::Suspect, PathVerdict::Down, Some(Loss::PathDown)),
            (Liveness::Suspect, PathVerdict::Up, None),
            (Liveness::Live, PathVerdict::Unknown, None),
        ] {
            assert_eq!(what(liveness, verdict), expected, "{liveness:?} {verdict:?}");
        }
    }

    #[test]
    fn duplicate_tunnel_address_raises_an_alarm() {
        let (old, young) = (NodeId::of_key(&[1; 32]), NodeId::of_key(&[2; 32]));
        let mut cluster = Cluster::default();
        assert_eq!(clash_alarms(&cluster), []);
        cluster.names.insert(old, "fab1".parse().expect("a label"));
        cluster
            .clashes
            .insert(young, ("192.0.2.1".parse().expect("an address"), old));
        let alarms = clash_alarms(&cluster);
        assert_eq!(alarms[0].name, "tunnel-address-clash");
        let message = &alarms[0].message;
        assert!(message.contains("192.0.2.1") && message.contains("fab1 ("), "{message}");
        assert!(
            message.contains(&young.to_string()) && message.contains(&old.to_string()),
            "{message}"
        );
    }

    #[test]
    fn overdue_cutover_raises_an_alarm_with_the_cause() {
        let mut applied = AppliedState::default();
        let alarm_text = |waits, applied: &AppliedState| {
            cutover_alarm(Duration::from_secs(waits), applied).map(|alarm| alarm.message)
        };
        assert_eq!(alarm_text(29, &applied), None);
        assert!(
            alarm_text(30, &applied)
                .is_some_and(|message| message.contains("for 30 s") && message.contains("being applied"))
        );
        applied.unapplied.insert("red".parse().expect("a label"));
        assert!(alarm_text(31, &applied).is_some_and(|message| message.contains("domain red")));
        applied.cutover_error = Some("no room".to_owned());
        assert!(alarm_text(32, &applied).is_some_and(|message| message.ends_with("no room")));
    }

    #[test]
    fn counters_at_zero_are_left_out() {
        let count = |reason, packets| datapath::DropCount {
            reason,
            domain: None,
            endpoint: None,
            packets,
            bytes: 0,
        };
        let drops = drops(vec![count("policy", 2), count("mtu", 0), count("ecn", 1)]);
        assert_eq!(
            drops.iter().map(|drop| drop.reason.as_str()).collect::<Vec<_>>(),
            ["ecn", "policy"]
        );
    }
}
