//! Tests the admission of routers and policies.
use super::{apply, contents, objects, red, summarize};
use crate::admission::*;
use crate::object::Kind;
use crate::types::address::router_mac;

/// Extends the domain `red` with a second network, a router with a route via `web`, and an endpoint with allowed
/// addresses.
const ROUTED: &str = "
{kind: Network, domain: red, name: dmz, spec: {subnets: [10.1.0.0/24]}}
---
{kind: Router, domain: red, name: core, spec: {networks: [lan, dmz], routes: [{prefix: 0.0.0.0/0, via: [10.0.0.5]}]}}
---
{kind: Endpoint, domain: red, name: out, spec: {network: dmz, addresses: [10.1.0.9], allowedAddresses: [10.1.0.128/25, 10.1.0.7, 0.0.0.0/0]}}
";

fn routed() -> Catalogue {
    let mut catalogue = red();
    let verdicts = apply(&mut catalogue, 2, ROUTED);
    assert_eq!(summarize(&verdicts), ["0 created", "1 created", "2 created"]);
    catalogue
}

#[test]
fn conflicting_routers_and_allowed_addresses_are_refused() {
    let mac = router_mac(&"red".parse().unwrap(), &"core".parse().unwrap());
    let given_mac = format!(
        "{{kind: Endpoint, domain: red, name: e, spec: {{network: dmz, mac: '{mac}', addresses: [10.1.0.8]}}}}"
    );
    let of_router = format!("0 spec.mac: {mac} belongs to router core");
    let table: &[(&str, &[&str])] = &[
        (
            "{kind: Router, domain: red, name: r, spec: {networks: [lan, wan]}}",
            &[
                "0 spec.networks: network lan is joined by router core; a network has one router",
                "0 spec.networks: there is no network wan in this domain; create it first, or in the same apply",
            ],
        ),
        (
            "{kind: Network, domain: red, name: a, spec: {subnets: [10.2.0.0/24]}}\n---\n{kind: Router, domain: red, name: r, spec: {networks: [a]}}\n---\n{kind: Router, domain: red, name: s, spec: {networks: [a]}}",
            &["2 spec.networks: network a is joined by router r; a network has one router"],
        ),
        (
            "{kind: Router, domain: red, name: core, spec: {networks: [lan, dmz], routes: [{prefix: 10.1.0.0/24, blackhole: true}, {prefix: 10.9.0.0/16, via: [10.0.0.1, 10.0.0.5, 10.2.0.5]}]}}",
            &[
                "0 spec.routes: 10.1.0.0/24 is a subnet of network dmz, which the router joins: that route already exists",
                "0 spec.routes: 10.0.0.1 is the router address of its subnet (10.0.0.0/24)",
                "0 spec.routes: 10.2.0.5, a next hop to 10.9.0.0/16, is in no subnet of the router's networks",
            ],
        ),
        (&given_mac, &[&of_router]),
        (
            "{kind: Endpoint, domain: red, name: e, spec: {network: dmz, addresses: [10.1.0.8], allowedAddresses: [10.1.0.1, 10.1.0.0/25, 10.1.0.128/25, 10.1.0.9, 10.1.0.7/32, 10.7.0.0/16]}}",
            &[
                "0 spec.allowedAddresses: 10.1.0.1 holds 10.1.0.1, which is reserved for the gateway of 10.1.0.0/24",
                "0 spec.allowedAddresses: 10.1.0.9 is already assigned to endpoint out",
            ],
        ),
    ];
    for (text, expected) in table {
        let catalogue = routed();
        assert_eq!(summarize(&admit(&catalogue, &objects(text))), *expected, "{text}");
    }
}

#[test]
fn router_whose_derived_mac_is_taken_is_refused() {
    let mac = router_mac(&"red".parse().unwrap(), &"core".parse().unwrap());
    let mut catalogue = red();
    let thief = format!(
        "{{kind: Endpoint, domain: red, name: thief, spec: {{network: lan, mac: '{mac}', addresses: [10.0.0.6]}}}}"
    );
    assert_eq!(summarize(&apply(&mut catalogue, 2, &thief)), ["0 created"]);
    let router = "{kind: Router, domain: red, name: core, spec: {networks: [lan]}}";
    let refused = summarize(&admit(&catalogue, &objects(router)));
    let expected = format!(
        "0 name: the MAC address derived from it, {mac}, is already assigned to endpoint thief; choose another name, or change that endpoint"
    );
    assert_eq!(refused, [expected]);
}

#[test]
fn renumbering_a_network_requires_updating_its_routes() {
    let catalogue = routed();
    let moved = "{kind: Network, domain: red, name: lan, spec: {subnets: [10.7.0.0/24, 'fd00::/64']}}\n---\n{kind: Endpoint, domain: red, name: web, spec: {network: lan, addresses: [10.7.0.5]}}";
    assert_eq!(
        summarize(&admit(&catalogue, &objects(moved))),
        [
            "0 spec.subnets: router core would become invalid: 10.0.0.5, a next hop to 0.0.0.0/0, is in no subnet of the router's networks; change that in the same apply"
        ]
    );
    let with_router = format!(
        "{moved}\n---\n{{kind: Router, domain: red, name: core, spec: {{networks: [lan, dmz], routes: [{{prefix: 0.0.0.0/0, via: [10.7.0.5]}}]}}}}"
    );
    assert_eq!(
        summarize(&admit(&catalogue, &objects(&with_router))),
        ["0 configured", "1 configured", "2 configured"]
    );
}

/// A policy with `ported` rules of eight ports each, and one rule with a distinct selector per value in `selecting`.
fn policy(name: &str, ported: usize, selecting: std::ops::Range<usize>) -> String {
    let ported = (0..ported).map(|_| "{action: allow, protocol: tcp, ports: [1, 3, 5, 7, 9, 11, 13, 15]}".to_owned());
    let selecting = selecting.map(|n| format!("{{action: allow, from: {{selector: {{matchLabels: {{n: '{n}'}}}}}}}}"));
    let rules = ported.chain(selecting).collect::<Vec<_>>().join(", ");
    format!("{{kind: SecurityPolicy, domain: red, name: {name}, spec: {{appliesTo: {{}}, ingress: [{rules}]}}}}")
}

#[test]
fn old_cluster_refuses_policies_over_its_rule_or_selector_limit() {
    let mut catalogue = red();
    catalogue.small_policies = true;
    let most = [policy("a", 64, 0..0), policy("b", 63, 0..8)].join("\n---\n");
    assert_eq!(summarize(&apply(&mut catalogue, 2, &most)), ["0 created", "1 created"]);
    let refused = summarize(&admit(
        &catalogue,
        &objects(&format!("{{kind: Domain, name: red}}\n---\n{}", policy("c", 0, 0..1))),
    ));
    assert_eq!(refused, [format!("1 spec: {}", Rule::TooManyRulesBefore7)]);
    let swapped = [policy("a", 0, 0..0), policy("c", 0, 0..200), policy("d", 0, 200..257)].join("\n---\n");
    let refused = summarize(&admit(&catalogue, &objects(&swapped)));
    assert_eq!(refused, [format!("2 spec: {}", Rule::TooManyRulesBefore7)]);
    let mut upgraded = catalogue.clone();
    upgraded.small_policies = false;
    assert_eq!(
        summarize(&admit(&upgraded, &objects(&swapped))),
        ["0 configured", "1 created", "2 created"]
    );
    // Simulate concurrent writes that exceed the limit. Shrinking a policy and changing other objects must still work.
    let one_more = objects(&policy("c", 0, 0..8)).remove(0);
    catalogue.insert(one_more, Stamp { millis: 3, logical: 0 });
    assert_eq!(
        summarize(&admit(&catalogue, &objects(&policy("c", 0, 0..4)))),
        ["0 configured"]
    );
    assert_eq!(
        summarize(&admit(
            &catalogue,
            &objects("{kind: Domain, name: red, spec: {description: x}}")
        )),
        ["0 configured"]
    );
}

#[test]
fn object_larger_than_a_record_is_refused() {
    let catalogue = red();
    let cidrs: Vec<String> = (0..64).map(|n| format!("'fd00:{n:x}::/64'")).collect();
    let rule = format!("{{action: deny, from: {{cidrs: [{}]}}}}", cidrs.join(", "));
    let large = format!(
        "{{kind: SecurityPolicy, domain: red, name: p, spec: {{appliesTo: {{}}, ingress: [{}]}}}}",
        vec![rule; 11].join(", ")
    );
    assert_eq!(
        summarize(&admit(&catalogue, &objects(&large))),
        ["0 spec: its 12744 bytes exceed the limit of 12288 per object; split it into several objects"]
    );
}

#[test]
fn oversized_user_data_is_refused_with_advice() {
    let text = "x".repeat(13_000);
    let large =
        format!("{{kind: Endpoint, domain: red, name: e, spec: {{network: lan, metadata: {{userData: {text}}}}}}}");
    let refusals = summarize(&admit(&red(), &objects(&large)));
    assert!(
        matches!(&refusals[..], [only] if only.starts_with("0 spec.metadata.userData: ") && only.ends_with("#include")),
        "{refusals:?}"
    );
}

#[test]
fn router_is_deleted_before_its_networks() {
    let mut catalogue = routed();
    apply(
        &mut catalogue,
        3,
        "{kind: SecurityPolicy, domain: red, name: p, spec: {appliesTo: {}}}",
    );
    let [red, lan, core]: [membership::id::Label; 3] = ["red", "lan", "core"].map(|name| name.parse().unwrap());
    let needed = delete(&catalogue, &red, Kind::Network, &lan, false).unwrap_err();
    assert_eq!(
        needed.to_string(),
        "Network lan is still needed by Endpoint web, Router core; delete these first, or all with --cascade"
    );
    assert_eq!(
        delete(&catalogue, &red, Kind::Router, &core, false),
        Ok(vec![(Kind::Router, core)])
    );
    let all = delete(&catalogue, &red, Kind::Domain, &red, true).unwrap();
    let all: Vec<String> = all.iter().map(|(kind, name)| format!("{kind} {name}")).collect();
    assert_eq!(
        all,
        [
            "Endpoint out",
            "Endpoint web",
            "Router core",
            "Network dmz",
            "Network lan",
            "SecurityPolicy p",
            "Domain red"
        ]
    );
    assert!(
        contents(&catalogue)
            .get(Kind::SecurityPolicy, &"p".parse().unwrap())
            .is_some()
    );
}

#[test]
fn sharing_an_address_needs_cluster_version_4() {
    let sharer = objects("{kind: Endpoint, domain: red, name: e, spec: {network: dmz, allowedAddresses: [10.1.0.7]}}");
    let mut catalogue = routed();
    assert!(admit(&catalogue, &sharer).values().all(Result::is_ok));
    catalogue.exclusive_sources = true;
    assert!(summarize(&admit(&catalogue, &sharer))[0].contains("needs cluster version 4"));
}

#[test]
fn unusable_dns_settings_are_refused() {
    let cases = [
        ("forwarders: [10.1.0.9]", "is inside this domain"),
        (
            "records: [{name: a, type: CNAME, value: b}, {name: A.red.internal, value: 10.9.0.2}]",
            "is a CNAME",
        ),
    ];
    for (setting, expected) in cases {
        let spec = format!("{{subnets: [10.9.0.0/24], dns: {{enabled: true, {setting}}}}}");
        let network = objects(&format!("{{kind: Network, domain: red, name: n, spec: {spec}}}"));
        assert!(
            summarize(&admit(&routed(), &network))[0].contains(expected),
            "{setting}"
        );
    }
}
