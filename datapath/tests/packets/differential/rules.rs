//! Random policies.

use std::collections::BTreeMap;

use ipnet::IpNet;
use overlay::name::PolicyName;
use overlay::object::domain::Description;
use overlay::object::endpoint::Labels;
use overlay::object::policy::{Action, Cidrs, Peer, PortRange, Ports, Rule, Rules, Selector, Traffic};
use overlay::object::{SecurityPolicySpec, Spec};
use overlay::prefix::Prefix;
use overlay::view::PolicyVersion;

use super::plan::LABELS;
use super::rng::Rng;

/// The ports that generated packets and rules use, so that they often match.
pub(crate) const PORTS: [u16; 5] = [53, 80, 443, 8080, 40_000];

type Policies = BTreeMap<PolicyName, Vec<PolicyVersion>>;

/// Policies of one or two versions. There are sometimes so many that an endpoint's groups take several chunks.
pub(crate) fn random(rng: &mut Rng) -> Policies {
    let policies = 0..*rng.pick(&[0, 0, 1, 1, 2, 2, 3, 3, 120]);
    let policy = |number| {
        let versions = 0..if rng.percent(25) { 2 } else { 1 };
        let versions = versions.map(|_| version(rng)).collect();
        (format!("policy-{number}").parse().unwrap(), versions)
    };
    policies.map(policy).collect()
}

fn version(rng: &mut Rng) -> PolicyVersion {
    let all = Selector::default();
    let applies_to = if rng.percent(50) { all } else { label(rng) };
    let mut rules = [Vec::new(), Vec::new()];
    for _ in 0..rng.between(1, 4) {
        let (peer, direction) = (peer(rng), rng.below(2));
        // Many rules for one peer are split into lists by port.
        if rng.percent(20) {
            rules[direction].extend((0..rng.between(8, 20)).map(|_| rule(action(rng), peer.clone(), one_port(rng))));
        }
        rules[direction].push(rule(action(rng), peer, traffic(rng)));
    }
    let [ingress, egress] = rules;
    match rng.below(60) {
        0 => PolicyVersion::Deleted,
        1 => PolicyVersion::Unreadable,
        _ => PolicyVersion::Says(SecurityPolicySpec {
            protected: rng.percent(10),
            description: Default::default(),
            owner: None,
            priority: *rng.pick(&[1000, 1000, 1000, 7, 2000]),
            applies_to,
            rules: Rules::new(ingress, egress).unwrap(),
        }),
    }
}

/// Allows only connections from label 0 to label 1. Under default deny, only replies pass in the other direction.
pub(crate) fn one_way() -> Policies {
    let [zero, one] = [0, 1].map(selector);
    let allow = |peer: &Selector| vec![rule(Action::Allow, Some(Peer::Selector(peer.clone())), Traffic::Any)];
    let policy = |applies_to: &Selector, ingress, egress| {
        vec![PolicyVersion::Says(SecurityPolicySpec {
            protected: false,
            description: Default::default(),
            owner: None,
            priority: 1000,
            applies_to: applies_to.clone(),
            rules: Rules::new(ingress, egress).unwrap(),
        })]
    };
    [
        ("out".parse().unwrap(), policy(&zero, vec![], allow(&one))),
        ("in".parse().unwrap(), policy(&one, allow(&zero), vec![])),
    ]
    .into()
}

/// A domain-wide policy with one rule in each direction.
pub(crate) fn only(action: Action, traffic: Traffic) -> Policies {
    [("only".parse().unwrap(), vec![everywhere(1000, action, traffic)])].into()
}

/// Denies all egress from endpoints with the label.
pub(crate) fn deny_egress(label: usize) -> Policies {
    denied(label, |deny| Rules::new(vec![], deny).unwrap())
}

/// Denies all ingress to endpoints with the label.
pub(crate) fn deny_ingress(label: usize) -> Policies {
    denied(label, |deny| Rules::new(deny, vec![]).unwrap())
}

fn denied(label: usize, rules: impl Fn(Vec<Rule>) -> Rules) -> Policies {
    let version = PolicyVersion::Says(SecurityPolicySpec {
        protected: false,
        description: Default::default(),
        owner: None,
        priority: 1000,
        applies_to: selector(label),
        rules: rules(vec![rule(Action::Deny, None, Traffic::Any)]),
    });
    [("denied".parse().unwrap(), vec![version])].into()
}

/// One policy with several concurrent versions, each of which matches all traffic.
pub(crate) fn versions(specs: &[(u16, Action)]) -> Policies {
    let versions = specs
        .iter()
        .map(|(priority, action)| everywhere(*priority, *action, Traffic::Any));
    [("versions".parse().unwrap(), versions.collect())].into()
}

fn everywhere(priority: u16, action: Action, traffic: Traffic) -> PolicyVersion {
    let rules = vec![rule(action, None, traffic)];
    PolicyVersion::Says(SecurityPolicySpec {
        protected: false,
        description: Default::default(),
        owner: None,
        priority,
        applies_to: Selector::default(),
        rules: Rules::new(rules.clone(), rules).unwrap(),
    })
}

fn rule(action: Action, peer: Option<Peer>, traffic: Traffic) -> Rule {
    Rule {
        action,
        peer,
        traffic,
        description: Description::default(),
    }
}

fn action(rng: &mut Rng) -> Action {
    match rng.below(10) {
        0..7 => Action::Allow,
        7 => Action::Deny,
        _ => Action::Audit,
    }
}

fn label(rng: &mut Rng) -> Selector {
    // No endpoint has the last label.
    let label = rng.below(LABELS + 1);
    let (operator, values) = match rng.below(6) {
        0 => ("In", format!("['yes', v{}]", rng.below(100))),
        1 => ("NotIn", format!("['yes', v{}]", rng.below(100))),
        _ => return selector(label),
    };
    let text = format!(
        "{{kind: SecurityPolicy, domain: d, name: p, spec: {{appliesTo: {{matchExpressions: [{{key: label-{label}, operator: {operator}, values: {values}}}]}}}}}}"
    );
    match overlay::manifest::parse("test", &text).unwrap().remove(0).object.spec {
        Spec::SecurityPolicy(spec) => spec.applies_to,
        other => panic!("{other:?}"),
    }
}

fn selector(label: usize) -> Selector {
    Selector {
        match_labels: Labels::try_from(BTreeMap::from([(format!("label-{label}"), "yes".to_owned())])).unwrap(),
        ..Selector::default()
    }
}

fn peer(rng: &mut Rng) -> Option<Peer> {
    let prefixes = [
        "10.0.0.0/24",
        "10.1.0.8/29",
        "10.0.0.0/8",
        "fd00::/32",
        "fd00:1::/64",
        "::/0",
        "10.0.0.11/32",
    ];
    let [cidrs, except] = [(); 2].map(|()| {
        let prefix = Prefix::try_from(rng.pick(&prefixes).parse::<IpNet>().unwrap()).unwrap();
        Cidrs::try_from(vec![prefix]).unwrap()
    });
    match rng.below(3) {
        0 => None,
        1 => Some(Peer::Selector(label(rng))),
        _ => Some(Peer::Cidrs(cidrs.clone().without(except).unwrap_or(cidrs))),
    }
}

fn one_port(rng: &mut Rng) -> Traffic {
    let port = rng.pick(&PORTS) + u16::from(rng.percent(60));
    let ports = Ports::of(vec![PortRange::new(port, port).unwrap()]).unwrap();
    if rng.percent(50) {
        Traffic::Tcp(ports)
    } else {
        Traffic::Udp(ports)
    }
}

fn traffic(rng: &mut Rng) -> Traffic {
    let port = *rng.pick(&PORTS);
    let low = if rng.percent(50) { port } else { 1 };
    let ports = Ports::of(vec![PortRange::new(low, port).unwrap()]).unwrap();
    match rng.below(8) {
        0..3 => Traffic::Any,
        3 => Traffic::Tcp(ports),
        4 => Traffic::Udp(ports),
        5 => Traffic::Sctp(ports),
        6 => Traffic::Icmp(rng.percent(60).then(|| (*rng.pick(&[8, 128, 13]), None))),
        _ => Traffic::Number(*rng.pick(&[6, 17, 47])),
    }
}
