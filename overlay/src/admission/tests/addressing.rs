use super::*;

fn network(extra: &str) -> String {
    format!("{{kind: Network, domain: red, name: lan, spec: {{subnets: [10.0.0.0/24, 'fd00::/64'], {extra}}}}}\n")
}

fn endpoint(name: &str, extra: &str) -> String {
    format!("---\n{{kind: Endpoint, domain: red, name: {name}, spec: {{network: lan, {extra}}}}}\n")
}

#[test]
fn inconsistent_fields_of_networks_and_endpoints_are_refused() {
    let mut catalogue = red();
    apply(&mut catalogue, 2, &endpoint("vip", "allowedAddresses: [10.0.0.9]"));
    let moved = || network("routerAddresses: [10.0.0.5]");
    for (text, message) in [
        (network("routerAddresses: [10.9.0.1]"), "is in no subnet"),
        (network("routerAddresses: [10.0.0.255]"), "broadcast"),
        (
            network("routerAddresses: [10.0.0.0]"),
            "needs `allocateAddresses: false`",
        ),
        (endpoint("db", "binding: {node: a}"), "either `interface` or `host`"),
        (
            endpoint("db", "binding: {node: a, host: true, interface: tap0}"),
            "excludes `interface`",
        ),
        (
            network("routerAddresses: [10.0.0.2, 10.0.0.3]"),
            "has a router address already",
        ),
        (network("routerAddresses: [10.0.0.9]"), "endpoint vip"),
        (moved(), "endpoint web"),
        (moved() + &endpoint("web", "addresses: [10.0.0.5]"), "endpoint web"),
        (
            network("routerAddresses: 10.0.0.7") + &endpoint("db", "addresses: [10.0.0.7]"),
            "router address",
        ),
        (network("allocationRanges: [10.0.0.200-10.0.1.5]"), "within one subnet"),
        (
            network("allocationRanges: [10.0.0.10-20, 10.0.0.16/28]"),
            "overlaps 10.0.0.10-10.0.0.20",
        ),
        (network("unroutedSubnets: 10.0.0.0/25"), "not one of `subnets`"),
        (network("dhcp: {subnets: 10.9.0.0/24}"), "not one of `subnets`"),
        (
            network("unroutedSubnets: 10.0.0.0/24, routerAddresses: 10.0.0.7"),
            "is unrouted",
        ),
        (network("dhcp: {routes: [{prefix: '::/0', via: 10.0.0.7}]}"), "not IPv4"),
        (
            network("dhcp: {routes: [{prefix: 10.8.0.0/16, via: 10.9.0.1}]}"),
            "neither a host address",
        ),
        (network("metadata: {address: 10.0.0.77}"), "one of the subnets"),
        (network("metadata: {address: 224.0.0.1}"), "multicast"),
        (
            "{kind: Network, domain: red, name: bare, spec: {subnets: []}}".into(),
            "at least one subnet",
        ),
        (
            endpoint("db", "binding: {node: a, interface: 'tap 0'}"),
            "spec.binding.interface",
        ),
        (
            endpoint("db", "binding: {node: a, standbyNode: a, interface: t}"),
            "must differ",
        ),
        (
            endpoint("db", "binding: {node: a, interface: t}, allowedHosts: [b]"),
            "does not include a",
        ),
    ] {
        let refusals = summarize(&apply(&mut catalogue, 3, &text));
        assert!(
            matches!(&refusals[..], [only] if only.contains(message)),
            "{text}: {refusals:?}"
        );
    }
}

#[test]
fn router_and_endpoint_can_swap_addresses() {
    let text = network("routerAddresses: [10.0.0.5]") + &endpoint("web", "addresses: [10.0.0.1]");
    assert_eq!(
        summarize(&apply(&mut red(), 2, &text)),
        ["0 configured", "1 configured"]
    );
}

#[test]
fn changed_ranges_renumber_no_endpoint() {
    let mut catalogue = red();
    apply(
        &mut catalogue,
        2,
        &(network("allocationRanges: ['fd00::100/120']") + &endpoint("db", "")),
    );
    let text = network("allocationRanges: ['fd00::200/120']")
        + &endpoint("db", "")
        + &endpoint("web", "addresses: [10.0.0.5]");
    assert_eq!(
        summarize(&apply(&mut catalogue, 3, &text)),
        ["0 configured", "1 unchanged", "2 unchanged"]
    );
}

#[test]
fn candidates_are_exactly_the_assignable_addresses_of_the_ranges() {
    for (extra, expected) in [
        ("allocationRanges: [10.0.0.0-3, 10.0.0.253-255]", vec![2, 3, 253, 254]),
        (
            "allocationRanges: [10.0.0.1-3], routerAddresses: [10.0.0.2]",
            vec![1, 3],
        ),
        (
            "allocationRanges: ['fd00::/112'], routerAddresses: [10.0.0.254]",
            (1..254).collect(),
        ),
    ] {
        let Object { domain, name, spec } = objects(&network(extra)).remove(0);
        let Spec::Network(spec) = spec else { panic!("{spec:?}") };
        let mut candidates = Vec::from_iter(spec.candidates(&domain, &name, spec.subnets[0]));
        candidates.sort();
        let expected = Vec::from_iter(expected.into_iter().map(|last: u8| IpAddr::from([10, 0, 0, last])));
        assert_eq!(candidates, expected, "{extra}");
    }
}

#[test]
fn adopting_many_objects_does_not_interrupt_traffic() {
    let mut catalogue = red();
    let endpoints = |extra| String::from_iter((0..300).map(|n| endpoint(&format!("e{n}"), extra)));
    apply(&mut catalogue, 2, &endpoints(""));
    let verdicts = admit(
        &catalogue,
        &objects(&endpoints("owner: cloud, binding: {node: a, interface: t}")),
    );
    let changes = verdicts.into_values().next().unwrap().unwrap();
    assert!(changes.iter().all(|it| it.outcome == Outcome::Configured));
    assert!(!order::batches(contents(&catalogue), &changes, &[]).fenced);
}

#[test]
fn subnets_may_overlap_unless_a_router_joins_them() {
    let other = |subnet| format!("{{kind: Network, domain: red, name: wan, spec: {{subnets: [{subnet}]}}}}\n");
    let router = "---\n{kind: Router, domain: red, name: core, spec: {networks: [lan, wan]}}";
    let refused = |catalogue: &mut Catalogue, text: &str, message: &str| {
        let refusals = summarize(&apply(catalogue, 3, text));
        assert!(
            matches!(&refusals[..], [only] if only.contains(message)),
            "{refusals:?}"
        );
    };
    let mut catalogue = red();
    catalogue.disjoint_subnets = true;
    refused(&mut catalogue, &other("10.0.0.128/25"), "need cluster version 7");
    catalogue.disjoint_subnets = false;
    assert_eq!(
        summarize(&apply(&mut catalogue, 2, &other("10.0.0.128/25"))),
        ["0 created"]
    );
    refused(&mut catalogue, router, "one router cannot join both");
    let apart = other("10.1.0.0/24") + router;
    assert_eq!(
        summarize(&apply(&mut catalogue, 4, &apart)),
        ["0 configured", "1 created"]
    );
    refused(&mut catalogue, &other("10.0.0.0/16"), "one router cannot join both");
}

#[test]
fn router_address_of_an_unrouted_subnet_is_free_until_it_is_routed() {
    let mut catalogue = red();
    let text = network("unroutedSubnets: [10.0.0.0/24]") + &endpoint("gateway", "addresses: [10.0.0.1]");
    assert_eq!(
        summarize(&apply(&mut catalogue, 2, &text)),
        ["0 configured", "1 created"]
    );
    let refusals = summarize(&apply(&mut catalogue, 3, &network("")));
    assert!(
        matches!(&refusals[..], [only] if only.contains("endpoint gateway")),
        "{refusals:?}"
    );
}
