//! Compares every translation with `overlay::model::nat`, byte by byte and across two hosts. Connections use few source
//! ports, so that their tuples collide.

mod caches;
mod cluster;
mod domains;
mod packets;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use aya::maps::HashMap;
use datapath_common::nat::{SEARCH_FAILURES, StationChoice};
use datapath_common::{ConnectionKey, LIMIT_CHOICES, LIMIT_CONNECTIONS, LIMIT_TRANSLATIONS};
use overlay::model::nat::{Connections, Flow, outcomes};

use self::cluster::Cluster;
use self::domains::{DENIED, EMPTY, EXTENDED, FLOATING, INTERNAL, OUTSIDE, SERVICE, SNAT, external};
use self::packets::{Shape, build, parse};
use super::hosts::{B, tunnel_ends};
use super::plan::addresses;
use super::rng::Rng;

const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

struct Run<'a> {
    cluster: &'a mut Cluster,
    model: Connections,
    opened: Vec<Flow>,
    drops: &'a mut BTreeSet<&'static str>,
}

#[test]
fn programs_translate_like_the_model() {
    let mut cluster = Cluster::load();
    let (mut rng, mut drops) = (Rng::from_seed(super::seed().into_inner()), BTreeSet::new());
    for (mode, underlay_v4) in ["host", "nat", "routed"]
        .into_iter()
        .flat_map(|mode| [(mode, true), (mode, false)])
    {
        cluster.reset(mode, underlay_v4);
        let mut run = Run {
            cluster: &mut cluster,
            model: Connections::default(),
            opened: Vec::new(),
            drops: &mut drops,
        };
        for _ in 0..super::packets().min(super::PACKETS) / 150 {
            let domain = rng.below(2);
            run.open(domain, &random(&mut rng, run.cluster, domain, mode));
        }
        for port in 0..40 {
            run.open(0, &outbound(run.cluster, 50_000 + port));
        }
        run.cluster.evict();
        for flow in std::mem::take(&mut run.opened)
            .iter()
            .filter(|it| it.destination.port() != 0)
        {
            run.exchange(flow, Shape::Data);
        }
    }
    assert!(cluster.cached > 0);
    if super::packets() >= super::PACKETS {
        assert_eq!(
            Vec::from_iter(drops),
            [
                "gateway_destination",
                "gateway_source",
                "no_backend",
                "no_translation",
                "policy",
                "ports_exhausted",
                "source_range"
            ]
        );
    }
    cluster.set_next_hop([0; 6]);
    assert_eq!(
        cluster.send(&outbound(&cluster, 50_000), Shape::Syn).err(),
        Some("no_gateway")
    );
}

#[test]
fn mid_stream_packet_of_a_migrated_client_gets_its_reply() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    let through_snat = outbound(&cluster, 50_000);
    let to_load_balancer = Flow {
        destination: (addresses(0, INTERNAL)[0], 80).into(),
        ..through_snat.clone()
    };
    for sent in [to_load_balancer, through_snat] {
        let mut send = |flow: &Flow| cluster.send(flow, Shape::Data).map(|it| parse(it.party, &it.packet));
        let received = send(&sent).unwrap();
        assert_eq!(send(&received.reversed()), Ok(sent.reversed()));
    }
}

#[test]
fn scan_above_its_rate_evicts_no_other_translation() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    let waiting = outbound(&cluster, 50_000);
    let received = cluster
        .send(&waiting, Shape::Syn)
        .map(|it| parse(it.party, &it.packet))
        .unwrap();
    cluster.exhaust(LIMIT_CONNECTIONS);
    cluster.exhaust(LIMIT_TRANSLATIONS);
    for port in 1024..6024 {
        let scan = Flow {
            destination: (addresses(0, INTERNAL)[0], 80).into(),
            ..outbound(&cluster, port)
        };
        cluster.send(&scan, Shape::Syn).unwrap();
    }
    cluster.send(&received.reversed(), Shape::SynAck).unwrap();
}

#[test]
fn domain_above_its_rate_adds_no_choices() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    let query = |cluster: &mut Cluster, port| {
        let flow = Flow {
            protocol: 17,
            ..outbound(cluster, port)
        };
        cluster.send(&flow, Shape::Data).unwrap();
        cluster.remembered_choices()
    };
    let remembered = query(&mut cluster, 50_000);
    assert!(remembered > 0);
    cluster.exhaust(LIMIT_CHOICES);
    assert_eq!(query(&mut cluster, 50_001), remembered);
}

/// Both ends may close at the same moment, and conntrack may then see only one FIN.
#[test]
fn port_of_a_half_closed_connection_to_a_load_balancer_is_kept() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    for port in 50_000..50_010 {
        let sent = Flow {
            destination: (addresses(0, INTERNAL)[0], 80).into(),
            ..outbound(&cluster, port)
        };
        let mut send = |flow: &Flow, shape| cluster.send(flow, shape).map(|it| parse(it.party, &it.packet));
        let received = send(&sent, Shape::Syn).unwrap();
        send(&received.reversed(), Shape::SynAck).unwrap();
        send(&sent, Shape::Data).unwrap();
        send(&sent, Shape::Fin).unwrap();
        assert_eq!(send(&sent, Shape::Syn), Ok(received));
    }
}

/// During a failover the SYN-ACK may leave through another gateway node, so this one learns nothing from it.
#[test]
fn gateway_node_forgets_the_previous_connection_of_a_tuple() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    let flows = (40_000..40_020).map(to_external_service);
    let mut send = |flow: &Flow, shape| cluster.send(flow, shape).map(|it| parse(it.party, &it.packet));
    // A connection counts as lost when its retransmission finds no backend either.
    for _ in 0..SEARCH_FAILURES {
        flows.clone().for_each(|it| assert!(send(&it, Shape::Data).is_err()));
        std::thread::sleep(RETRANSMISSION_TIMEOUT);
    }
    for sent in flows {
        let received = send(&sent, Shape::Syn).unwrap();
        assert_eq!(send(&sent, Shape::Data), Ok(received));
    }
}

/// The SYN may have passed another gateway node, so this one still has its record of the tuple's previous connection.
#[test]
fn outdated_record_of_a_lost_backend_resets_no_connection() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    let (by_the_daemon, by_another_segment) = ([0; 6], [9, 9, 9, 9, 1, 0]);
    for (port, mac) in (41_000..41_040).zip([by_the_daemon, by_another_segment].into_iter().cycle()) {
        let sent = to_external_service(port);
        let received = cluster.send(&sent, Shape::Syn).map(|it| parse(it.party, &it.packet));
        cluster
            .send(&received.clone().unwrap().reversed(), Shape::SynAck)
            .unwrap();
        cluster.on_all_hosts(|harness| {
            let mut map = HashMap::<_, ConnectionKey, StationChoice>::try_from(harness.map("STATION_CHOICES")).unwrap();
            for (key, mut choice) in Vec::from_iter(map.iter().flatten()) {
                (choice.station.vni, choice.station.mac, choice.failures) = (0, mac, SEARCH_FAILURES + 1);
                map.insert(key, choice, 0).unwrap();
            }
            harness.clear_flows();
        });
        assert_eq!(
            cluster.send(&sent, Shape::Data).map(|it| parse(it.party, &it.packet)),
            received
        );
    }
}

/// The load balancer still has backends, so `no_backend` would mislead.
#[test]
fn packet_for_a_backend_that_has_left_counts_as_not_here() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    cluster.remove_remote_backends();
    let drops = (40_000..40_020).filter_map(|port| cluster.send(&to_external_service(port), Shape::Syn).err());
    assert_eq!(BTreeSet::from_iter(drops), BTreeSet::from(["not_here"]));
}

/// An echo's tuple is the same as that of the replies to an opposite echo with its identifier.
#[test]
fn opposite_echoes_with_one_identifier_are_independent() {
    let mut cluster = Cluster::load();
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (family, order) in [0, 1]
        .into_iter()
        .flat_map(|family| orders.map(|order| (family, order)))
    {
        cluster.reset("routed", true);
        let plan = &cluster.domains[0].0;
        let endpoint = &plan.endpoints[4];
        let peer: IpAddr = ["198.51.100.7", "2001:db8:ff::7"][family].parse().unwrap();
        let echo = |party, source: IpAddr, destination: IpAddr| Flow {
            party,
            protocol: [1, 58][family],
            source: (source, 123).into(),
            destination: (destination, 0).into(),
        };
        let own = addresses(endpoint.network, endpoint.last)[family];
        let echoes = [
            echo(Some((plan.domain(), endpoint.name())), own, peer),
            echo(None, peer, external(0, FLOATING[1])[family]),
            echo(None, peer, own),
        ];
        let mut run = Run {
            cluster: &mut cluster,
            model: Connections::default(),
            opened: Vec::new(),
            drops: &mut BTreeSet::new(),
        };
        // The second round finds every connection open.
        for index in order.repeat(2) {
            run.open(0, &echoes[index]);
        }
    }
}

impl Run<'_> {
    fn open(&mut self, domain: usize, sent: &Flow) {
        if self.model.translate(sent).is_none() {
            let permitted = outcomes(&self.cluster.domains[domain].1, &self.cluster.host_ports(sent), sent);
            let result = self
                .cluster
                .send(sent, Shape::Syn)
                .map(|it| parse(it.party, &it.packet));
            assert!(
                self.model.open(sent, &permitted, &result),
                "{sent:?} became {result:?}, not one of {permitted:#?}"
            );
            let Ok(received) = result.map_err(|reason| self.drops.insert(reason)) else {
                return;
            };
            self.follow(sent, Shape::Syn);
            self.follow(&received.reversed(), Shape::SynAck);
            self.opened.push(sent.clone());
        }
        for shape in [
            Shape::Data,
            Shape::Data,
            Shape::FirstFragment,
            Shape::LastFragment,
            Shape::Error,
        ] {
            self.exchange(sent, shape);
        }
    }

    fn exchange(&mut self, sent: &Flow, shape: Shape) {
        let reply = self.follow(sent, shape).reversed();
        self.follow(&reply, shape);
    }

    fn follow(&mut self, sent: &Flow, shape: Shape) -> Flow {
        let expected = self.model.translate(sent).unwrap().clone();
        let context = format!("{shape:?} of {sent:?}, expected as {expected:?}");
        let received = self.cluster.send(sent, shape).expect(&context);
        assert_eq!(
            (&received.party, received.packet),
            (
                &expected.party,
                build(&expected, shape, 63 - u8::from(received.hairpinned))
            ),
            "{context}"
        );
        expected
    }
}

/// A TCP connection from an endpoint that is not on the gateway node.
fn to_external_service(port: u16) -> Flow {
    Flow {
        party: None,
        protocol: 6,
        source: ([198, 51, 100, 7], port).into(),
        destination: (external(0, SERVICE)[0], 80).into(),
    }
}

fn outbound(cluster: &Cluster, port: u16) -> Flow {
    let (plan, _) = &cluster.domains[0];
    Flow {
        party: Some((plan.domain(), plan.endpoints[2].name())),
        protocol: 6,
        source: ([10, 0, 0, 12], port).into(),
        destination: ([198, 51, 100, 9], 443).into(),
    }
}

fn random(rng: &mut Rng, cluster: &Cluster, domain: usize, mode: &str) -> Flow {
    let (plan, family) = (&cluster.domains[domain].0, rng.below(2));
    let outside: [IpAddr; 2] = ["198.51.100.7", "2001:db8:ff::7"].map(|it| it.parse().unwrap());
    let (index, inbound) = (rng.below(6), mode != "host" && rng.percent(35));
    let [own, other] = [index, (index + rng.between(1, 5)) % 6]
        .map(|it| addresses(plan.endpoints[it].network, plan.endpoints[it].last));
    let (service, plain) = (
        &[80, 80, 8080, 24, EMPTY, EXTENDED][..],
        &[0, 8080, 8080, DENIED, 4789][..],
    );
    let floating = external(
        domain,
        FLOATING[usize::from(index == 1 || index != 4 && rng.percent(50))],
    );
    let mut targets = vec![(external(domain, SERVICE), service), (floating, plain)];
    match inbound {
        false => targets.extend([
            (outside, plain),
            (outside, plain),
            (other, plain),
            (addresses(0, INTERNAL), service),
            (addresses(0, INTERNAL), &OUTSIDE[..]),
            (tunnel_ends(B), plain),
        ]),
        true if (mode, domain) == ("routed", 0) => targets.push((addresses(1, 13 + rng.below(3) as u8), plain)),
        true => targets.push((external(domain, SNAT), service)),
    }
    let (to, ports) = *rng.pick(&targets);
    let port = *rng.pick(ports);
    Flow {
        party: (!inbound).then(|| (plan.domain(), plan.endpoints[index].name())),
        protocol: if port == 0 {
            [1, 58][family]
        } else {
            *rng.pick(&[6, 17])
        },
        source: (
            if !inbound {
                own
            } else if rng.percent(5) {
                addresses(0, 77)
            } else {
                outside
            }[family],
            *rng.pick(&[123, 40_000, 40_001]),
        )
            .into(),
        destination: (to[family], port).into(),
    }
}
