//! Flooding of BUM frames, and non-IP frames (tables B and L in the `overlay::model` docs).

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay::forwarding::{Action, Forwarding, Location, Peer, Rule};
use overlay::model::{Model, Reason};
use overlay::object::domain::DefaultPolicy;

use crate::campus::{LAN, ROUTER, campus, mac_of, modify, outcome, port, vni};
use crate::fabric::{label, mac, sent};
use crate::frames::{BROADCAST, patched};
use crate::lab::node;
use crate::packets::{CLIENT_PORT, Packets, SERVER_PORT};
use crate::policy::{egress, ingress};

const UNKNOWN: [u8; 6] = [2, 0, 0, 0, 0x77, 0x77];

/// Puts web and app (on alpha) and db (on beta) in one network.
fn lan(change: impl Fn(&mut Forwarding)) -> Model {
    let mut model = campus(&|_| ());
    modify(&mut model, &|domain| {
        let app = domain.stations.remove(&(vni(8), mac_of("app")));
        if let Some(app) = app.filter(|app| app.place == Location::Here) {
            let station = overlay::forwarding::FdbEntry {
                addresses: BTreeSet::from([IpAddr::from([10, 0, 0, 8])]),
                ..app
            };
            domain.stations.insert((vni(LAN), mac_of("app")), station);
            let port = domain.ports.get_mut(&label("app")).unwrap();
            (port.network, port.vni) = (label("lan"), vni(LAN));
        }
        let segment = domain.networks.get_mut(&label("lan")).unwrap();
        segment.members = BTreeSet::from([node("beta")]);
        change(domain);
    });
    model
}

fn flooding(domain: &mut Forwarding) {
    domain.networks.get_mut(&label("lan")).unwrap().flood = true;
}

/// A UDP packet from web with this destination MAC and IP address.
fn packet(to: [u8; 6], destination: &str) -> Vec<u8> {
    let frame = Packets::direct("web", "10.0.0.5", "db", destination).udp(CLIENT_PORT, SERVER_PORT, 8);
    [&to[..], &frame[6..]].concat()
}

/// A non-IP frame from web.
fn non_ip_frame(to: [u8; 6]) -> Vec<u8> {
    patched(&packet(to, "10.0.0.6"), &[(12, 0x88), (13, 0xcc)])
}

const FLOODED: &str = "to [\"app\"] and 1 hosts";

#[test]
fn policy_applies_to_broadcast_and_each_local_copy() {
    let broadcast = packet(BROADCAST, "255.255.255.255");
    let deny = |domain: &mut Forwarding, rules: &[Rule]| {
        domain.default_policy = DefaultPolicy::Deny;
        domain.rules = rules.to_vec();
    };
    let to_group = Rule {
        peer: Peer::Prefix("255.255.255.255/32".parse().unwrap()),
        ..egress(Action::Allow)
    };
    let of_web = Rule {
        peer: Peer::Group(0),
        ..ingress(Action::Allow)
    };
    let of_db = Rule {
        peer: Peer::Group(1),
        ..ingress(Action::Allow)
    };
    let table: [(&str, Vec<Rule>, &str); 4] = [
        ("both", vec![to_group.clone(), of_web.clone()], FLOODED),
        ("not here", vec![to_group.clone(), of_db], "to [] and 1 hosts"),
        ("no egress", vec![of_web], "policy"),
        (
            "a broadcast address matches no peer group",
            vec![Rule {
                peer: Peer::Group(1),
                ..egress(Action::Allow)
            }],
            "policy",
        ),
    ];
    for (row, rules, expected) in table {
        let mut model = lan(|domain| deny(domain, &rules));
        assert_eq!(outcome(&sent(&model, &port("web"), &broadcast)), expected, "{row}");
        let _ = model.from_endpoint(&port("web"), &broadcast, std::time::Duration::ZERO);
        let copies = model.account(node("alpha")).copies;
        let denied = vec![(label("app"), Reason::Policy)];
        assert_eq!(copies, if row == "not here" { denied } else { vec![] }, "{row}");
    }
    let no_members = lan(|domain| {
        domain.networks.get_mut(&label("lan")).unwrap().members.clear();
        domain.ports.remove(&label("app"));
    });
    assert_eq!(outcome(&sent(&no_members, &port("web"), &broadcast)), "multicast");
}

#[test]
fn destination_and_flood_setting_select_the_receivers() {
    let db = mac_of("db").octets();
    let table = [
        (
            "B multicast",
            packet([1, 0, 0x5e, 0, 0, 0xfb], "224.0.0.251"),
            FLOODED,
            FLOODED,
        ),
        (
            "M1 multicast in a unicast frame",
            packet(db, "224.0.0.251"),
            "martian",
            "martian",
        ),
        ("B3", packet(BROADCAST, "10.0.0.66"), FLOODED, FLOODED),
        (
            "B1a",
            packet(BROADCAST, "10.0.0.6"),
            "destination_address",
            "destination_address",
        ),
        (
            "B1a the router's address",
            packet(BROADCAST, "10.0.0.1"),
            "destination_address",
            "destination_address",
        ),
        ("P15", packet(UNKNOWN, "10.0.0.66"), "unknown_destination", FLOODED),
        (
            "P15, B1a",
            packet(UNKNOWN, "10.0.0.6"),
            "unknown_destination",
            "destination_address",
        ),
        ("L7", non_ip_frame(BROADCAST), FLOODED, FLOODED),
        ("L4", non_ip_frame(UNKNOWN), "unknown_destination", FLOODED),
        ("L6", non_ip_frame(db), "by beta in 7", "by beta in 7"),
        ("L3", non_ip_frame(mac(ROUTER).octets()), "router_port", "router_port"),
        (
            "L2",
            non_ip_frame(mac_of("web").octets()),
            "unknown_destination",
            "unknown_destination",
        ),
    ];
    for (row, frame, quiet, flood) in table {
        for (model, expected) in [(lan(|_| ()), quiet), (lan(flooding), flood)] {
            assert_eq!(outcome(&sent(&model, &port("web"), &frame)), expected, "{row}");
        }
    }
    let denying = lan(|domain| domain.default_policy = DefaultPolicy::Deny);
    assert_eq!(outcome(&sent(&denying, &port("web"), &non_ip_frame(db))), "ether_type");
}
