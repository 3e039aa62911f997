//! Which endpoint's groups a rule matches, and packets whose destination MAC and IP address belong to different
//! workloads (table D in the `overlay::model` docs).

use std::collections::BTreeSet;

use overlay::forwarding::{Action, Forwarding, Peer, Route, Rule};
use overlay::model::Model;

use crate::campus::{DMZ, at, campus, mac_of, modify, net, outcome, port};
use crate::fabric::{label, received, sent};
use crate::frames::{BROADCAST, tunnelled};
use crate::lab::node;
use crate::packets::{ACK, CLIENT_PORT, Packets, SERVER_PORT, SYN};
use crate::policy::{egress, ingress};

/// Sets these rules, and keeps default allow.
fn default_allow_with(rules: &[Rule]) -> impl Fn(&mut Forwarding) + use<> {
    let rules = rules.to_vec();
    move |domain| domain.rules = rules.clone()
}

fn to_group(group: u16) -> Rule {
    Rule {
        peer: Peer::Group(group),
        ..egress(Action::Deny)
    }
}

/// The outcome at alpha of a frame that beta tunnels to it in `dmz`.
fn arrives(model: &Model, frame: &[u8]) -> String {
    let packet = tunnelled("192.0.2.2", "192.0.2.1", 8, DMZ as u32, frame);
    outcome(&received(model, node("alpha"), &packet))
}

#[test]
fn destination_address_of_another_endpoint_is_dropped() {
    let model = campus(&|_| ());
    let anothers = "destination_address";
    let table = [
        ("its own", "10.0.1.6", "by beta in 8"),
        ("gate's", "10.0.1.7", anothers),
        ("gate's, IPv6", "fd01::7", anothers),
        ("gate's link-local", "fe80::ff:fe00:807", anothers),
        ("the router's", "10.0.1.1", anothers),
        ("unassigned", "10.0.1.99", "by beta in 8"),
        ("unassigned link-local", "fe80::99", "by beta in 8"),
        ("behind gate", "10.9.1.1", "by beta in 8"),
        ("in another network", "10.0.0.5", "by beta in 8"),
        ("outside the domain", "198.51.100.1", "by beta in 8"),
    ];
    for (row, to, expected) in table {
        let from = if to.contains(':') { "fd01::5" } else { "10.0.1.5" };
        let frame = Packets::direct("app", from, "store", to).udp(CLIENT_PORT, SERVER_PORT, 8);
        assert_eq!(outcome(&sent(&model, &port("app"), &frame)), expected, "{row}");
        let frame = [&BROADCAST[..], &frame[6..]].concat();
        let all = if expected == anothers || row == "its own" {
            anothers
        } else {
            "multicast"
        };
        assert_eq!(
            outcome(&sent(&model, &port("app"), &frame)),
            all,
            "{row} as a broadcast"
        );
    }
}

#[test]
fn receiving_host_also_checks_the_destination_address() {
    let model = campus(&|_| ());
    let from = |to: &str| if to.contains(':') { "fd01::6" } else { "10.0.1.6" };
    for (to, expected) in [
        ("10.0.1.5", "to app"),
        ("10.0.1.7", "destination_address"),
        ("fd01::7", "destination_address"),
        ("10.0.1.1", "destination_address"),
        ("10.0.1.99", "to app"),
        ("10.9.1.1", "to app"),
        ("fe80::99", "to app"),
    ] {
        let frame = Packets::direct("store", from(to), "app", to).udp(CLIENT_PORT, SERVER_PORT, 8);
        assert_eq!(arrives(&model, &frame), expected, "{to}");
    }
    let broadcast = Packets::direct("store", "10.0.1.6", "app", "10.0.1.5").udp(CLIENT_PORT, SERVER_PORT, 8);
    let broadcast = [&BROADCAST[..], &broadcast[6..]].concat();
    assert_eq!(arrives(&model, &broadcast), "destination_address");
    let routed = |to| Packets::from_router("app", "10.0.0.6", to).udp(CLIENT_PORT, SERVER_PORT, 8);
    assert_eq!(arrives(&model, &routed("10.0.1.5")), "to app");
    assert_eq!(arrives(&model, &routed("10.0.1.7")), "destination_address");
}

/// Even if ingress to app is denied, a remote host could otherwise pass off packets to it as replies for another
/// address.
#[test]
fn reply_to_another_endpoints_address_is_dropped() {
    let only_out = Rule {
        peer: Peer::Group(1),
        ..ingress(Action::Deny)
    };
    let mut model = campus(&default_allow_with(&[only_out]));
    let from_beta = |frame: &[u8]| tunnelled("192.0.2.2", "192.0.2.1", 8, DMZ as u32, frame);
    let opens = Packets::direct("app", "10.0.1.5", "store", "10.0.1.6").tcp(CLIENT_PORT, SERVER_PORT, SYN);
    assert_eq!(
        outcome(&model.from_endpoint(&port("app"), &opens, at(0))),
        "by beta in 8"
    );
    let answer = Packets::direct("store", "10.0.1.6", "app", "10.0.1.5").tcp(SERVER_PORT, CLIENT_PORT, SYN | ACK);
    assert_eq!(
        outcome(&model.from_underlay(node("alpha"), &from_beta(&answer), at(0))),
        "to app"
    );
    let to_another = Packets::direct("store", "10.0.1.6", "app", "10.0.1.7").tcp(SERVER_PORT, CLIENT_PORT, ACK);
    assert_eq!(
        outcome(&model.from_underlay(node("alpha"), &from_beta(&to_another), at(0))),
        "destination_address"
    );
}

#[test]
fn rules_match_the_groups_of_the_actual_sender_and_receiver() {
    let of = |group| Rule {
        subject: Some(group),
        ..egress(Action::Deny)
    };
    let of_receiver = |group| Rule {
        subject: Some(group),
        ..ingress(Action::Deny)
    };
    let app = |to: &str, address: &str| {
        let from = if address.contains(':') { "fe80::77" } else { "10.0.1.5" };
        Packets::direct("app", from, to, address).udp(CLIENT_PORT, SERVER_PORT, 8)
    };
    let on = "by beta in 8";
    let table = [
        (
            "gate's MAC with an unassigned address",
            to_group(2),
            app("gate", "10.0.1.99"),
            "policy",
        ),
        ("gate's MAC and address", to_group(2), app("gate", "10.0.1.7"), "policy"),
        ("an address behind gate", to_group(2), app("gate", "10.9.1.1"), "policy"),
        (
            "an address behind gate, sent to store",
            to_group(2),
            app("store", "10.9.1.1"),
            on,
        ),
        (
            "the actual receiver's group",
            to_group(1),
            app("store", "10.9.1.1"),
            "policy",
        ),
        (
            "a self-assigned link-local source",
            of(1),
            app("gate", "fe80::88"),
            "policy",
        ),
        ("another group's rule", of(2), app("gate", "fe80::88"), on),
    ];
    for (row, rule, frame, expected) in table {
        assert_eq!(
            outcome(&sent(&campus(&default_allow_with(&[rule])), &port("app"), &frame)),
            expected,
            "{row}"
        );
    }
    let from = Packets::direct("store", "fe80::66", "app", "fe80::55").udp(CLIENT_PORT, SERVER_PORT, 8);
    let behind = Packets::direct("gate", "10.9.1.1", "app", "10.0.1.99").udp(CLIENT_PORT, SERVER_PORT, 8);
    let from_group = |group| Rule {
        peer: Peer::Group(group),
        ..ingress(Action::Deny)
    };
    let table = [
        ("the receiver's group", of_receiver(1), &from, "policy"),
        ("not the receiver's group", of_receiver(2), &from, "to app"),
        ("the sender's group", from_group(1), &from, "policy"),
        ("a source behind the sender", from_group(2), &behind, "policy"),
        ("not the sender's group", from_group(1), &behind, "to app"),
    ];
    for (row, rule, frame, expected) in table {
        assert_eq!(arrives(&campus(&default_allow_with(&[rule])), frame), expected, "{row}");
    }
}

/// 10.0.1.6 belongs to store, but a host route makes app its next hop.
#[test]
fn route_may_send_an_endpoints_address_to_another_next_hop() {
    let before_store = |domain: &mut Forwarding| {
        let hops = BTreeSet::from([(label("dmz"), "10.0.1.5".parse().unwrap())]);
        let router = domain.routers.get_mut(&label("core")).unwrap();
        router.routes.insert(net("10.0.1.6/32"), Route::Via(hops));
    };
    let mut model = campus(&before_store);
    let routed = Packets::routed("web", "10.0.0.5", "10.0.1.6").udp(CLIENT_PORT, SERVER_PORT, 8);
    assert_eq!(outcome(&sent(&model, &port("web"), &routed)), "to app");
    let from_beta = Packets::from_router("app", "10.0.0.6", "10.0.1.6").udp(CLIENT_PORT, SERVER_PORT, 8);
    assert_eq!(arrives(&model, &from_beta), "to app");
    let lies = [&mac_of("app").octets()[..], &mac_of("store").octets(), &from_beta[12..]].concat();
    assert_eq!(
        arrives(&model, &lies),
        "wrong_vtep",
        "only frames from the router's MAC count as routed"
    );
    modify(&mut model, &default_allow_with(&[to_group(1)]));
    assert_eq!(
        outcome(&sent(&model, &port("web"), &routed)),
        "policy",
        "the rule matches the group of app, the receiver"
    );
}
