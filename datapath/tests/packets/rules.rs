//! Policy rules: matching, order and concurrent versions.

use datapath_common::{
    ACTION_ALLOW, ACTION_AUDIT, ACTION_DENY, ANY, Bucket, DOMAIN_ALLOW, Domain, ICMP_OF_FAMILY, LIMIT_POLICY, LimitKey,
    PREFIX4, PREFIX6, Reason, Rule, mapped, slot,
};

use crate::connections::key;
use crate::fate::Fate;
use crate::fixtures::{API, DB, RED, RED_DOMAIN, VM, WEB};
use crate::frames::{echo4, echo6, ip4, tcp4, udp4, udp4_ports, udp6};
use crate::harness::{Context, Harness, domain_without_rules};
/// The policy groups of the test workloads.
const WEBS: u16 = 0;
const APIS: u16 = 65;
const DBS: u16 = 255;

/// Allows any connection.
pub(crate) const ALLOW: Rule = Rule {
    policy: 1,
    version: 0,
    versions: 1,
    subject: ANY,
    peer: ANY,
    protocol: ANY,
    action: ACTION_ALLOW,
    port_low: 0,
    port_high: 0xffff,
    prefix_length: 0,
    address: [0; 16],
};
pub(crate) const DENY: Rule = Rule {
    action: ACTION_DENY,
    ..ALLOW
};
pub(crate) const AUDIT: Rule = Rule {
    action: ACTION_AUDIT,
    ..ALLOW
};

/// Sets red's rules, with default deny.
pub(crate) fn set_rules(harness: &mut Harness, egress: &[Rule], ingress: &[Rule]) {
    set_rules_with_default(harness, 0, egress, ingress);
}

fn set_rules_with_default(harness: &mut Harness, flags: u32, egress: &[Rule], ingress: &[Rule]) {
    harness.rule_sets(&[egress, ingress]);
    let count = |rules: &[Rule]| u32::try_from(rules.len()).unwrap();
    let domain = Domain {
        flags,
        egress: 1,
        egress_rules: count(egress),
        ingress: 2,
        ingress_rules: count(ingress),
        ..domain_without_rules(RED_DOMAIN)
    };
    harness.domain(RED_DOMAIN, domain);
    harness.bump_generation(slot::domain(RED_DOMAIN));
    for (workload, group) in [(WEB, WEBS), (API, APIS), (DB, DBS)] {
        harness.group(RED, workload, group);
    }
}

/// Runs a frame from `WEB`. Returns true if it is forwarded, and false if the policy drops it.
pub(crate) fn is_forwarded(harness: &Harness, what: &str, frame: &[u8]) -> bool {
    match harness.fate("from_endpoint", what, frame, Context::default()) {
        Fate::Redirected(..) => true,
        Fate::Dropped(Reason::Policy, ..) => false,
        outcome => panic!("{what}: {outcome:?}"),
    }
}

#[test]
fn rules_match_groups_prefixes_protocols_and_ports() {
    let mut harness = Harness::new();
    let to = |port| udp4_ports(&WEB, &DB, (9, port), b"");
    let prefix4 = |address: [u8; 4], length: u32| Rule {
        peer: PREFIX4,
        address: mapped(address),
        prefix_length: 96 + length,
        ..ALLOW
    };
    let prefix6 = Rule {
        peer: PREFIX6,
        address: DB.v6,
        prefix_length: 127,
        ..ALLOW
    };
    let ports = Rule {
        protocol: 17,
        port_low: 50,
        port_high: 53,
        ..ALLOW
    };
    let icmp = Rule {
        protocol: ICMP_OF_FAMILY,
        port_low: 8 << 8,
        port_high: 8 << 8 | 0xff,
        ..ALLOW
    };
    let subject = |subject| Rule { subject, ..ALLOW };
    let peer = |peer| Rule { peer, ..ALLOW };
    for (what, rule, frame, allowed) in [
        ("any", ALLOW, to(53), true),
        ("the sender's group", subject(WEBS), to(53), true),
        ("another's group", subject(APIS), to(53), false),
        ("to the receiver's group", peer(DBS), to(53), true),
        ("to another group", peer(APIS), to(53), false),
        ("to a number that is no group", peer(300), to(53), false),
        ("to a prefix", prefix4([10, 0, 0, 16], 28), to(53), true),
        ("to an address", prefix4(DB.v4, 32), to(53), true),
        ("to another prefix", prefix4([10, 0, 0, 32], 28), to(53), false),
        ("to all of IPv4", prefix4([0; 4], 0), to(53), true),
        ("IPv6 to a prefix of IPv4", prefix4([0; 4], 0), udp6(&WEB, &DB), false),
        ("to a prefix of IPv6", prefix6, udp6(&WEB, &DB), true),
        (
            "IPv4 to a prefix of IPv6",
            Rule {
                prefix_length: 0,
                ..prefix6
            },
            to(53),
            false,
        ),
        ("ports: the lowest", ports, to(50), true),
        ("ports: the highest", ports, to(53), true),
        ("ports: below", ports, to(49), false),
        ("ports: above", ports, to(54), false),
        (
            "UDP's ports are not TCP's",
            Rule {
                port_low: 80,
                port_high: 80,
                ..ports
            },
            tcp4(&WEB, &DB, b""),
            false,
        ),
        ("an echo", icmp, echo4(&WEB, &DB, 8, 1), true),
        ("a timestamp", icmp, echo4(&WEB, &DB, 13, 1), false),
        ("an echo of the other family", icmp, echo6(&WEB, &DB, 128, 1), false),
        (
            "a protocol by its number",
            Rule { protocol: 47, ..ALLOW },
            ip4(&WEB, &DB, 47, 0, &[0; 8]),
            true,
        ),
        (
            "another protocol",
            Rule { protocol: 47, ..ALLOW },
            ip4(&WEB, &DB, 50, 0, &[0; 8]),
            false,
        ),
    ] {
        set_rules(&mut harness, &[rule], &[]);
        assert_eq!(is_forwarded(&harness, what, &frame), allowed, "{what}");
        set_rules_with_default(
            &mut harness,
            DOMAIN_ALLOW,
            &[Rule {
                action: ACTION_DENY,
                ..rule
            }],
            &[],
        );
        assert_eq!(is_forwarded(&harness, what, &frame), !allowed, "{what}, denied");
    }
}

#[test]
fn first_matching_rule_decides_and_audit_rules_only_count() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &DB);
    let mut many = vec![Rule { subject: APIS, ..DENY }; 500];
    many.push(ALLOW);
    for (what, list, allowed) in [
        ("allow, deny", vec![ALLOW, DENY], true),
        ("deny, allow", vec![DENY, ALLOW], false),
        ("no match, allow", vec![Rule { subject: APIS, ..DENY }, ALLOW], true),
        ("500 that do not match", many, true),
    ] {
        set_rules(&mut harness, &list, &[]);
        assert_eq!(is_forwarded(&harness, what, &frame), allowed, "{what}");
    }
    set_rules(
        &mut harness,
        &[AUDIT, Rule { subject: APIS, ..AUDIT }, ALLOW, AUDIT],
        &[],
    );
    assert!(is_forwarded(&harness, "audited", &frame));
    assert!(is_forwarded(&harness, "cached", &frame));
    assert_eq!(
        harness.audits(),
        [((1, 0), 1)].into(),
        "only audit rules before the deciding rule count, once per flow"
    );
    set_rules(&mut harness, &[AUDIT], &[]);
    assert!(!is_forwarded(&harness, "an audit allows nothing", &frame));
}

#[test]
fn concurrent_policy_versions_must_all_allow() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &DB);
    let of = |version, rule: Rule| Rule {
        version,
        versions: 2,
        ..rule
    };
    let next = |rule: Rule| Rule { policy: 2, ..rule };
    let elsewhere = |rule: Rule| Rule { subject: APIS, ..rule };
    for (what, list, allowed) in [
        ("both allow", vec![of(0, ALLOW), of(1, ALLOW)], true),
        (
            "one allows, twice",
            vec![of(0, ALLOW), of(0, ALLOW), of(1, elsewhere(ALLOW))],
            false,
        ),
        ("one denies", vec![of(0, ALLOW), of(1, DENY)], false),
        ("the other denies", vec![of(0, DENY), of(1, ALLOW)], false),
        (
            "one allows before it denies",
            vec![of(0, ALLOW), of(0, DENY), of(1, ALLOW)],
            true,
        ),
        (
            "one has no match: the next policy decides",
            vec![of(0, ALLOW), of(1, elsewhere(ALLOW)), next(ALLOW)],
            true,
        ),
        (
            "one has no match: the default decides",
            vec![of(0, ALLOW), of(1, elsewhere(ALLOW))],
            false,
        ),
        (
            "one audits, then allows",
            vec![of(0, AUDIT), of(0, ALLOW), of(1, ALLOW)],
            true,
        ),
        ("of one version only", vec![of(0, ALLOW), next(DENY)], false),
    ] {
        set_rules(&mut harness, &list, &[]);
        assert_eq!(is_forwarded(&harness, what, &frame), allowed, "{what}");
    }
}

#[test]
fn local_traffic_needs_egress_and_ingress_approval() {
    let mut harness = Harness::new();
    let rows = [
        ("both allow", ALLOW, ALLOW, true),
        ("the sender denies", DENY, ALLOW, false),
        ("the receiver denies", ALLOW, DENY, false),
        (
            "an egress rule for the sender",
            Rule {
                subject: WEBS,
                peer: APIS,
                ..ALLOW
            },
            ALLOW,
            true,
        ),
        (
            "an ingress rule for the receiver",
            ALLOW,
            Rule {
                subject: APIS,
                peer: WEBS,
                ..ALLOW
            },
            true,
        ),
        (
            "an ingress rule for the sender",
            ALLOW,
            Rule {
                subject: WEBS,
                peer: APIS,
                ..ALLOW
            },
            false,
        ),
    ];
    for (port, (what, egress, ingress, allowed)) in (40_000..).zip(rows) {
        set_rules(&mut harness, &[egress], &[ingress]);
        let frame = udp4_ports(&WEB, &API, (port, 53), b"what is the address of");
        assert_eq!(is_forwarded(&harness, what, &frame), allowed, "{what}");
        if !allowed {
            assert!(harness.connection(key(17, &WEB, &API, (port, 53))).is_none(), "{what}");
        }
    }
}

#[test]
fn incomplete_rule_set_denies_everything() {
    let mut harness = Harness::new();
    set_rules_with_default(&mut harness, DOMAIN_ALLOW, &[Rule { subject: APIS, ..DENY }], &[]);
    assert!(is_forwarded(&harness, "whole", &udp4(&WEB, &DB)));
    let tuple = key(17, &WEB, &DB, (40_000, 53));
    let domain = Domain {
        flags: DOMAIN_ALLOW,
        egress: 9,
        egress_rules: 1,
        ..domain_without_rules(RED_DOMAIN)
    };
    harness.domain(RED_DOMAIN, domain);
    harness.bump_generation(slot::domain(RED_DOMAIN));
    assert!(!is_forwarded(&harness, "its rules are gone", &udp4(&WEB, &DB)));
    assert!(harness.connection(tuple).is_some(), "the connection's entry stays");
    assert!(!is_forwarded(&harness, "another flow", &udp4(&WEB, &VM)));
}

#[test]
fn long_evaluations_are_limited_per_domain() {
    let mut harness = Harness::new();
    // Rules with port ranges share one list, which is read to its end.
    let range = Rule {
        protocol: 6,
        port_low: 1,
        port_high: 2,
        ..DENY
    };
    set_rules(&mut harness, &[vec![range; 4000], vec![ALLOW]].concat(), &[]);
    assert!(is_forwarded(&harness, "within the limit", &udp4(&WEB, &DB)));
    let empty = Bucket {
        tokens: 0,
        filled: u64::MAX,
    };
    harness.put(
        "LIMITS",
        LimitKey {
            endpoint: RED_DOMAIN,
            kind: LIMIT_POLICY,
        },
        empty,
    );
    let fate = harness.fate("from_endpoint", "above the limit", &udp4(&WEB, &VM), Context::default());
    assert_eq!(fate, Fate::Dropped(Reason::RateLimit, RED_DOMAIN, WEB.endpoint));
    // Rules for single ports are found by their port, whatever their number.
    let ports = (1000..4000).map(|port| Rule {
        protocol: 17,
        port_low: port,
        port_high: port,
        ..DENY
    });
    set_rules(&mut harness, &Vec::from_iter(ports.chain([ALLOW])), &[ALLOW]);
    assert!(is_forwarded(&harness, "another port", &udp4(&WEB, &VM)));
    assert!(!is_forwarded(
        &harness,
        "a listed port",
        &udp4_ports(&WEB, &VM, (9, 3999), b"")
    ));
}
