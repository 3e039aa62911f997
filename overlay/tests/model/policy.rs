//! Policy rule evaluation (row C6 in the `overlay::model` docs).

use overlay::forwarding::{Action, Direction, Peer, Protocol, Rule};
use overlay::model::Model;

use crate::campus::{at, campus, default_deny_with, modify, net, outcome, port};
use crate::fabric::{label, sent};
use crate::packets::{ACK, CLIENT_PORT, Packets, SERVER_PORT, SYN};

pub(crate) fn rule(direction: Direction, action: Action) -> Rule {
    Rule {
        policy: label("p"),
        number: 0,
        version: 0,
        versions: 1,
        direction,
        subject: None,
        peer: Peer::Any,
        protocol: Protocol::Any,
        action,
    }
}

pub(crate) fn egress(action: Action) -> Rule {
    rule(Direction::Egress, action)
}

pub(crate) fn ingress(action: Action) -> Rule {
    rule(Direction::Ingress, action)
}

/// Sends UDP from web (group 0) to app (group 1) on the same host, so both egress and ingress rules are evaluated.
fn web_to_app(model: &Model) -> String {
    let frame = Packets::routed("web", "10.0.0.5", "10.0.1.5").udp(CLIENT_PORT, SERVER_PORT, 8);
    outcome(&sent(model, &port("web"), &frame))
}

#[test]
fn packet_needs_both_egress_and_ingress_to_allow_it() {
    use Action::{Allow, Audit, Deny};
    let subject = |group, rule: Rule| Rule {
        subject: Some(group),
        ..rule
    };
    let peer = |peer, rule: Rule| Rule { peer, ..rule };
    let speaks = |protocol, rule: Rule| Rule { protocol, ..rule };
    let (any_out, any_in) = (egress(Allow), ingress(Allow));
    let prefix = |text: &str| Peer::Prefix(net(text));
    let table: Vec<(&str, Vec<Rule>, bool)> = vec![
        ("none", vec![], false),
        ("only the sender's", vec![any_out.clone()], false),
        ("only the receiver's", vec![any_in.clone()], false),
        ("both", vec![any_out.clone(), any_in.clone()], true),
        (
            "the sender's group",
            vec![subject(0, any_out.clone()), any_in.clone()],
            true,
        ),
        (
            "another group",
            vec![subject(1, any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "an empty group",
            vec![subject(200, any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "the receiver's group",
            vec![any_out.clone(), subject(1, any_in.clone())],
            true,
        ),
        (
            "the peer's group",
            vec![
                peer(Peer::Group(1), any_out.clone()),
                peer(Peer::Group(0), any_in.clone()),
            ],
            true,
        ),
        (
            "an empty peer group",
            vec![peer(Peer::Group(200), any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "the peer's prefix",
            vec![
                peer(prefix("10.0.1.0/24"), any_out.clone()),
                peer(prefix("10.0.0.5/32"), any_in.clone()),
            ],
            true,
        ),
        (
            "another prefix",
            vec![peer(prefix("10.0.0.0/24"), any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "a prefix of the other family",
            vec![peer(prefix("::/0"), any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "the port",
            vec![
                speaks(Protocol::Udp(80..=80), any_out.clone()),
                speaks(Protocol::Udp(0..=80), any_in.clone()),
            ],
            true,
        ),
        (
            "the source port",
            vec![
                speaks(Protocol::Udp(CLIENT_PORT..=CLIENT_PORT), any_out.clone()),
                any_in.clone(),
            ],
            false,
        ),
        (
            "another protocol",
            vec![speaks(Protocol::Tcp(80..=80), any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "the protocol's number",
            vec![speaks(Protocol::Number(17), any_out.clone()), any_in.clone()],
            true,
        ),
        (
            "ICMP",
            vec![speaks(Protocol::Icmp(None, None), any_out.clone()), any_in.clone()],
            false,
        ),
        (
            "an earlier deny",
            vec![egress(Deny), any_out.clone(), any_in.clone()],
            false,
        ),
        (
            "a later deny",
            vec![any_out.clone(), any_in.clone(), egress(Deny)],
            true,
        ),
        (
            "an earlier deny for another group",
            vec![subject(1, egress(Deny)), any_out.clone(), any_in.clone()],
            true,
        ),
        (
            "audit decides nothing",
            vec![egress(Audit), any_out.clone(), ingress(Audit), any_in.clone()],
            true,
        ),
        ("audit alone", vec![egress(Audit), ingress(Audit)], false),
    ];
    for (row, rules, allowed) in table {
        let expected = if allowed { "to app" } else { "policy" };
        assert_eq!(web_to_app(&campus(&default_deny_with(&rules))), expected, "{row}");
    }
    let denied = campus(&|domain| domain.rules = vec![egress(Deny)]);
    assert_eq!(web_to_app(&denied), "policy", "the default allows, a rule denies");
}

#[test]
fn concurrent_policy_versions_allow_only_if_all_allow() {
    use Action::{Allow, Audit, Deny};
    let of = |version, action| Rule {
        version,
        versions: 2,
        ..egress(action)
    };
    let next = |action| Rule {
        policy: label("q"),
        ..egress(action)
    };
    let tcp = |rule: Rule| Rule {
        protocol: Protocol::Tcp(1..=1),
        ..rule
    };
    let table = [
        ("both allow", vec![of(0, Allow), of(1, Allow)], true),
        ("one allows", vec![of(0, Allow)], false),
        (
            "one allows, the other does not match",
            vec![of(0, Allow), tcp(of(1, Allow))],
            false,
        ),
        (
            "one allows, the next policy denies",
            vec![of(0, Allow), next(Deny)],
            false,
        ),
        (
            "one allows, the next policy allows",
            vec![of(0, Allow), next(Allow)],
            true,
        ),
        ("one allows, the other denies", vec![of(0, Allow), of(1, Deny)], false),
        (
            "one denies, the next policy allows",
            vec![of(1, Deny), next(Allow)],
            false,
        ),
        (
            "the first match of each counts",
            vec![of(0, Allow), of(0, Deny), of(1, Allow), of(1, Deny)],
            true,
        ),
        (
            "audit is no match",
            vec![of(0, Audit), of(0, Allow), of(1, Allow)],
            true,
        ),
        (
            "out-of-order versions start a new run",
            vec![of(1, Allow), of(0, Allow), of(1, Deny)],
            false,
        ),
        (
            "the next policy is not evaluated",
            vec![of(0, Allow), of(1, Allow), next(Deny)],
            true,
        ),
    ];
    for (row, rules, allowed) in table {
        let rules = [rules, vec![ingress(Allow)]].concat();
        let expected = if allowed { "to app" } else { "policy" };
        assert_eq!(web_to_app(&campus(&default_deny_with(&rules))), expected, "{row}");
    }
}

#[test]
fn icmp_rules_match_type_and_code() {
    let only_icmp = |kind, code| {
        let protocol = Protocol::Icmp(kind, code);
        campus(&default_deny_with(&[
            Rule {
                protocol: protocol.clone(),
                ..egress(Action::Allow)
            },
            ingress(Action::Allow),
        ]))
    };
    let [v4, v6] =
        [("10.0.0.5", "10.0.1.5"), ("fd00::5", "fd01::5")].map(|(from, to)| Packets::routed("web", from, to));
    let table = [
        ("all", None, None, v4.echo(1, false), "to app"),
        ("all, IPv6", None, None, v6.echo(1, false), "to app"),
        ("this type", Some(8), None, v4.echo(1, false), "to app"),
        ("this type and code", Some(8), Some(0), v4.echo(1, false), "to app"),
        ("another code", Some(8), Some(1), v4.echo(1, false), "policy"),
        ("another type", Some(8), None, v6.echo(1, false), "policy"),
        (
            "a timestamp",
            Some(13),
            Some(0),
            v4.icmp(13, 0, [0; 4], &[0; 12]),
            "to app",
        ),
        (
            "a timestamp under an echo rule",
            Some(8),
            None,
            v4.icmp(13, 0, [0; 4], &[0; 12]),
            "policy",
        ),
        ("ICMPv6 in IPv4", None, None, v4.protocol(58), "policy"),
    ];
    for (row, kind, code, frame, expected) in table {
        assert_eq!(
            outcome(&sent(&only_icmp(kind, code), &port("web"), &frame)),
            expected,
            "{row}"
        );
    }
}

#[test]
fn prefixes_behind_an_endpoint_share_its_groups() {
    let to_gate = |group| Rule {
        peer: Peer::Group(group),
        ..egress(Action::Allow)
    };
    let of_gate = |group| Rule {
        subject: Some(group),
        ..egress(Action::Allow)
    };
    let to = Packets::routed("web", "10.0.0.5", "10.9.1.1").udp(CLIENT_PORT, SERVER_PORT, 8);
    let from = Packets::routed("gate", "10.9.1.1", "10.0.0.5").udp(CLIENT_PORT, SERVER_PORT, 8);
    for (group, ours) in [(2, true), (1, false)] {
        let outcome_of = |rule, name, frame| outcome(&sent(&campus(&default_deny_with(&[rule])), &port(name), frame));
        assert_eq!(outcome_of(to_gate(group), "web", &to) == "by beta in 8", ours);
        assert_eq!(outcome_of(of_gate(group), "gate", &from) == "by alpha in 7", ours);
    }
}

#[test]
fn policy_change_applies_to_established_connections() {
    let mut model = campus(&|_| ());
    let forth = Packets::routed("web", "10.0.0.5", "10.0.1.5");
    let back = Packets::routed("app", "10.0.1.5", "10.0.0.5");
    let step =
        |model: &mut Model, name: &str, frame: Vec<u8>| outcome(&model.from_endpoint(&port(name), &frame, at(1)));
    let allow = default_deny_with(&[egress(Action::Allow), ingress(Action::Allow)]);
    let deny = default_deny_with(&[
        Rule {
            subject: Some(0),
            ..egress(Action::Deny)
        },
        egress(Action::Allow),
        ingress(Action::Allow),
    ]);
    modify(&mut model, &allow);
    assert_eq!(
        step(&mut model, "web", forth.tcp(CLIENT_PORT, SERVER_PORT, SYN)),
        "to app"
    );
    assert_eq!(
        step(&mut model, "app", back.tcp(SERVER_PORT, CLIENT_PORT, SYN | ACK)),
        "to web"
    );
    modify(&mut model, &deny);
    for _ in 0..2 {
        assert_eq!(
            step(&mut model, "web", forth.tcp(CLIENT_PORT, SERVER_PORT, ACK)),
            "policy"
        );
        assert_eq!(
            step(&mut model, "app", back.tcp(SERVER_PORT, CLIENT_PORT, ACK)),
            "policy",
            "a reply must not open a connection of its own"
        );
    }
    modify(&mut model, &allow);
    assert_eq!(
        step(&mut model, "web", forth.tcp(CLIENT_PORT, SERVER_PORT, ACK)),
        "to app"
    );
}
