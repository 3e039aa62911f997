//! Which packets of translated connections skip the pipeline.

use aya::maps::HashMap;
use aya::maps::lpm_trie::{Key, LpmTrie};
use datapath_common::nat::Translation;
use datapath_common::{
    ConnectionKey, FlowKey, Hop, MemberKey, ROUTE_CONNECTED, ROUTE_VIA, Route, RouteKey, SLOT_DNAT, SLOT_MEGAFLOW,
    SLOT_TRANSLATE, mapped,
};
use overlay::model::nat::Flow;

use super::cluster::Cluster;
use super::domains::INTERNAL;
use super::outbound;
use super::packets::{Shape, parse};
use crate::differential::plan::addresses;

/// A connection through the gateway, and one to a load balancer.
fn connections(cluster: &Cluster, port: u16) -> [Flow; 2] {
    let destination = (addresses(0, INTERNAL)[0], 80).into();
    [
        outbound(cluster, port),
        Flow {
            destination,
            ..outbound(cluster, port)
        },
    ]
}

#[track_caller]
fn exchange(cluster: &mut Cluster, sent: &Flow, request: Shape, reply: Shape) {
    let mut send = |flow: &Flow, shape| cluster.send(flow, shape).map(|it| parse(it.party, &it.packet));
    let received = send(sent, request).unwrap_or_else(|reason| panic!("{request:?} of {sent:?}: {reason}"));
    assert_eq!(send(&received.reversed(), reply), Ok(sent.reversed()), "{reply:?}");
}

#[test]
fn later_connections_use_the_megaflow_cache() {
    let mut cluster = Cluster::load();
    cluster.reset("nat", true);
    let open_and_close = |cluster: &mut Cluster, sent| {
        exchange(cluster, &sent, Shape::Syn, Shape::SynAck);
        exchange(cluster, &sent, Shape::Data, Shape::Data);
        exchange(cluster, &sent, Shape::Fin, Shape::Fin);
    };
    let [through_gateway, _] = connections(&cluster, 50_000);
    open_and_close(&mut cluster, through_gateway);
    // These reach every backend.
    for port in 50_000..50_050 {
        let [_, balanced] = connections(&cluster, port);
        open_and_close(&mut cluster, balanced);
    }
    cluster.on_all_hosts(|host| host.clear_slot(SLOT_DNAT));
    for port in 51_000..51_010 {
        connections(&cluster, port)
            .into_iter()
            .for_each(|sent| open_and_close(&mut cluster, sent));
    }
}

#[test]
fn cached_flows_stay_on_the_fast_path_while_their_translation_exists() {
    for mode in ["nat", "host"] {
        let mut cluster = Cluster::load();
        cluster.reset(mode, true);
        let flows = connections(&cluster, 50_000);
        for sent in &flows {
            exchange(&mut cluster, sent, Shape::Syn, Shape::SynAck);
            exchange(&mut cluster, sent, Shape::Data, Shape::Data);
        }
        // Without its megaflows, the gateway node caches each flow at once.
        cluster.evict();
        flows
            .iter()
            .for_each(|sent| exchange(&mut cluster, sent, Shape::Data, Shape::Data));
        cluster.on_all_hosts(|host| {
            [SLOT_MEGAFLOW, SLOT_DNAT, SLOT_TRANSLATE]
                .into_iter()
                .for_each(|slot| host.clear_slot(slot));
            host.change_flows(|flow| flow.told -= 1);
        });
        flows
            .iter()
            .for_each(|sent| exchange(&mut cluster, sent, Shape::Data, Shape::Data));
        cluster.on_all_hosts(|host| {
            host.clear_map::<ConnectionKey, Translation>("TRANSLATIONS");
            host.change_flows(|flow| flow.told -= 1);
        });
        for sent in &flows {
            assert_eq!(cluster.send(sent, Shape::Data).err(), Some("no_program"));
        }
    }
}

/// Each connection has its own next hop.
#[test]
fn packets_from_outside_share_no_equal_cost_route() {
    const SET: u32 = 9999;
    let (mut cluster, address) = (Cluster::load(), mapped([10, 0, 0, 12]));
    cluster.reset("nat", true);
    cluster.on_all_hosts(|host| {
        let mut routes = LpmTrie::<_, RouteKey, Route>::try_from(host.map("ROUTES")).unwrap();
        let mut subnets = Vec::from_iter(routes.iter().flatten());
        subnets.retain(|(key, route)| route.kind == ROUTE_CONNECTED && key.data().address == mapped([10, 0, 0, 0]));
        for (set, (key, _)) in (SET..).zip(&subnets) {
            let route = Route {
                kind: ROUTE_VIA,
                vni: 0,
                set,
                hops: 2,
            };
            routes
                .insert(&Key::new(192, RouteKey { address, ..key.data() }), route, 0)
                .unwrap();
        }
        for (set, (_, Route { vni, .. })) in (SET..).zip(subnets) {
            (0..2).for_each(|index| host.put("HOPS", MemberKey { set, index }, Hop { vni, address }));
        }
    });
    let sent = outbound(&cluster, 50_000);
    exchange(&mut cluster, &sent, Shape::Syn, Shape::SynAck);
    cluster.on_all_hosts(|host| {
        let megaflows = HashMap::<_, FlowKey, datapath_common::Flow>::try_from(host.map("MEGAFLOWS")).unwrap();
        assert!(megaflows.keys().flatten().all(|key| key.destination != address));
    });
}
