//! Admission of gateways, floating IPs and load balancers.

use super::{Catalogue, apply, red, summarize};

const NAT: &str = "router: core, mode: nat, nodes: [a], interface: ext0, nextHops: [203.0.113.1]";
const WEB: &str = "ports: [{port: 80}], backends: {selector: {}}";

/// Applies objects written as `KIND DOMAIN NAME FIELDS`. `NAT` and `WEB` expand to the constants above.
pub(super) fn try_apply(catalogue: &mut Catalogue, objects: &[&str]) -> String {
    let documents = objects.iter().map(|it| {
        let it = it.replace("NAT", NAT).replace("WEB", WEB);
        let [kind, domain, name, fields] = it.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("{it}")
        };
        format!("kind: {kind}\ndomain: {domain}\nname: {name}\nspec: {{{fields}}}\n")
    });
    summarize(&apply(catalogue, 2, &Vec::from_iter(documents).join("---\n"))).join("; ")
}

fn base() -> Catalogue {
    let mut catalogue = red();
    catalogue.node_addresses = std::sync::Arc::new([[192, 0, 2, 1].into()].into());
    let objects = [
        "Router red core networks: [lan]",
        "Gateway red out NAT, snatAddresses: [203.0.113.16], addressPool: [203.0.113.16/28]",
        "FloatingIP red ip gateway: out, address: 203.0.113.17, endpoint: web",
        "LoadBalancer red lb WEB, addresses: [10.0.0.100, 203.0.113.18]",
        "LoadBalancer red udp addresses: [10.0.0.100], ports: [{port: 80, protocol: udp}], backends: {selector: {}}",
        "Domain blue blue ",
        "Network blue lan subnets: [10.0.0.0/24]",
        "Router blue core networks: [lan]",
    ];
    let outcome = try_apply(&mut catalogue, &objects);
    assert_eq!(outcome.matches("created").count(), objects.len(), "{outcome}");
    catalogue
}

/// Each line is an object and a part of the reason for its refusal.
const REFUSED: &str = "\
Gateway blue out NAT, snatAddresses: [203.0.113.20] | overlaps 203.0.113.16/28 of Gateway red/out
Gateway blue out NAT, addressPool: [192.0.2.0/24] | the node address 192.0.2.1
Gateway blue out NAT, snatAddresses: [203.0.113.1] | the next hop
Gateway blue out NAT, snatAddresses: [10.0.0.9] | of Network lan
Gateway blue out NAT, snatAddresses: [224.0.0.9] | multicast
Gateway blue out NAT, snatAddresses: ['2001:db8::1'] | needs a next hop
Gateway blue out NAT, snatAddresses: [203.0.113.9], routes: [{prefix: 'fd07::/64', via: 203.0.113.2}] | prefix's family
Gateway blue out router: core, mode: host, routes: [{prefix: 10.7.0.0/16, via: 203.0.113.2}] | spec.routes: this mode
Gateway blue out NAT | spec.snatAddresses: this mode requires it
Gateway blue out router: core, mode: host, nodes: [a] | spec.nodes: this mode does not use it
Gateway blue out NAT, bgp: {}, snatAddresses: [203.0.113.9] | spec.interface: `bgp` replaces it
Gateway blue out router: core, mode: nat, nodes: [a], bgp: {} | spec.snatAddresses: this mode requires it
Gateway blue out router: core, mode: host, bgp: {} | spec.bgp: this mode does not use it
Network blue x subnets: [10.1.0.0/24], evpn: {vteps: [192.0.2.9], accept: [10.1.0.9]} | spec.vni: EVPN needs
Network blue x subnets: [10.1.0.0/24], vni: 9, evpn: {vteps: ['2001:db8::9'], accept: [10.1.0.9]} | must have IPv4
Network blue x subnets: [10.1.0.0/24], vni: 9, evpn: {vteps: [192.0.2.9], accept: []} | spec.evpn.accept
Gateway blue out router: edge, mode: host | no Router edge
Gateway red again router: core, mode: host | a router has one gateway
Gateway red out NAT, snatAddresses: [203.0.113.16] | conflicts with FloatingIP ip
FloatingIP red x gateway: out, address: 203.0.113.99 | not in the addressPool
FloatingIP red x gateway: out, address: 203.0.113.16 | used by Gateway out
FloatingIP red x gateway: out, address: 203.0.113.17 | used by FloatingIP ip
FloatingIP red x gateway: out, address: 203.0.113.18 | conflicts with LoadBalancer lb
FloatingIP red x gateway: out, address: 203.0.113.19, endpoint: web | one per address family
FloatingIP red x gateway: out, endpoint: web | one per address family
FloatingIP red x gateway: out, innerAddress: 10.0.0.5 | 10.0.0.5 also has FloatingIP ip
FloatingIP red x gateway: out, innerAddress: 10.0.0.1 | router address
FloatingIP red x gateway: out, innerAddress: 10.9.0.1 | must be in a network of the gateway's router
FloatingIP red x gateway: out, innerAddress: 'fd00::9' | of the same family
FloatingIP red x gateway: out, innerAddress: 10.0.0.9, endpoint: web | either
LoadBalancer red x WEB, addresses: [10.0.0.5] | used by Endpoint web
LoadBalancer red x WEB, addresses: [10.0.0.1] | router address
LoadBalancer red x WEB, addresses: [10.0.0.100] | 10.0.0.100:80 is also used by LoadBalancer lb
LoadBalancer red x WEB, addresses: [10.9.0.1] | in no subnet
LoadBalancer red x WEB, addresses: [10.0.0.9], healthCheck: {type: http, path: '/a b'} | spec.healthCheck.path
LoadBalancer red x addresses: [10.0.0.9], ports: [{port: 1}], backends: {addresses: [192.0.2.1]} | inside the domain
LoadBalancer red x WEB, intercept: [198.51.100.1] | spec.network: `intercept` requires it
LoadBalancer red x WEB, network: lan, intercept: [10.0.0.9] | outside the domain's subnets and pools
LoadBalancer red x WEB, network: lan, intercept: [203.0.113.20] | outside the domain's subnets and pools
LoadBalancer red x WEB, network: lan, intercept: [127.0.0.1] | unicast addresses
LoadBalancer red x WEB, extends: absent | there is no LoadBalancer absent
LoadBalancer red x WEB, extends: x | a load balancer that has addresses
LoadBalancer red x WEB, extends: udp | each must be a port of
LoadBalancer red x WEB, extends: lb, sourceRanges: [192.0.2.1] | spec.sourceRanges: set it on
LoadBalancer red x WEB, addresses: [10.0.0.9], affinityTimeout: 1h | requires `affinity: clientAddress`
LoadBalancer red x extends: lb, ports: [80], backends: {external: [10.0.0.5]} | outside the domain's subnets and pools
LoadBalancer red x extends: lb, ports: [80], backends: {external: ['2001:db8::1']} | no address of that family
LoadBalancer red x extends: lb, ports: [80], backends: {external: [192.0.2.9]}, healthCheck: {type: tcp} | cannot be checked
Endpoint red x network: lan, addresses: [10.0.0.100] | conflicts with LoadBalancer lb
Network red x subnets: [203.0.113.0/24] | conflicts with Gateway out";

#[test]
fn clashing_and_unusable_addresses_are_refused() {
    for (object, reason) in REFUSED.lines().map(|line| line.split_once(" | ").unwrap()) {
        let mut catalogue = base();
        let outcome = try_apply(&mut catalogue, &[object]);
        assert!(outcome.contains(reason), "{object}: {outcome}");
        assert_eq!(catalogue, base());
    }
}

#[test]
fn one_apply_cannot_give_an_address_to_two_domains() {
    let objects = [
        "Gateway blue out NAT, snatAddresses: [203.0.113.9]",
        "Gateway red out NAT, snatAddresses: [203.0.113.9], addressPool: [203.0.113.16/28]",
    ];
    assert_eq!(
        try_apply(&mut base(), &objects),
        "0 created; 1 spec.snatAddresses: 203.0.113.9/32 overlaps 203.0.113.9/32 of Gateway blue/out"
    );
}

#[test]
fn a_change_is_checked_against_the_load_balancers_that_it_does_not_name() {
    let existing = [
        "Endpoint red host network: lan, allowedAddresses: [172.16.0.1]",
        "LoadBalancer red m addresses: [10.0.0.9], ports: [{port: 1, nodePort: 30001}], backends: {addresses: [172.16.0.1]}",
    ];
    let node_port = "addresses: [10.0.0.8], ports: [{port: 2, nodePort: 30001}], backends: {selector: {}}";
    for (object, reason) in [
        ("Endpoint red host network: lan", "conflicts with LoadBalancer m"),
        (
            "Endpoint red x network: lan, allowedAddresses: [10.0.0.9]",
            "conflicts with LoadBalancer m",
        ),
        (
            &format!("LoadBalancer red a {node_port}"),
            "conflicts with LoadBalancer m",
        ),
        (&format!("LoadBalancer red z {node_port}"), "belongs to LoadBalancer m"),
        ("LoadBalancer red z WEB, addresses: []", "at least one is required"),
    ] {
        let mut catalogue = base();
        assert_eq!(try_apply(&mut catalogue, &existing), "0 created; 1 created");
        let outcome = try_apply(&mut catalogue, &[object]);
        assert!(outcome.contains(reason), "{object}: {outcome}");
    }
}

#[test]
fn an_existing_fault_does_not_block_other_changes() {
    let mut catalogue = base();
    catalogue.node_addresses = std::sync::Arc::new([[203, 0, 113, 30].into()].into());
    assert_eq!(
        try_apply(&mut catalogue, &["Endpoint red db network: lan"]),
        "0 created"
    );
}

#[test]
fn omitted_floating_addresses_are_free_stable_and_finite() {
    let mut catalogue = base();
    let addresses = |catalogue: &Catalogue| {
        let all = catalogue.domain(&"red".parse().unwrap()).unwrap().floating_ips.values();
        Vec::from_iter(all.map(|it| it.address))
    };
    // The pool has 16 addresses, of which the gateway, a floating IP and a load balancer use three.
    let all = Vec::from_iter((0..13).map(|it| format!("FloatingIP red ip-{it} gateway: out")));
    let all = Vec::from_iter(all.iter().map(String::as_str));
    assert_eq!(try_apply(&mut catalogue, &all).matches("created").count(), 13);
    let chosen = addresses(&catalogue);
    assert_eq!(try_apply(&mut catalogue, &all).matches("unchanged").count(), 13);
    assert_eq!(
        try_apply(&mut catalogue, &["FloatingIP red ip gateway: out"]),
        "0 configured"
    );
    assert_eq!(addresses(&catalogue), chosen);
    let refused = try_apply(&mut catalogue, &["FloatingIP red more gateway: out"]);
    assert!(
        refused.contains("the addressPool of Gateway out has no free address"),
        "{refused}"
    );
}

#[test]
fn quota_refuses_only_growth_above_it() {
    let policy = "SecurityPolicy red p appliesTo: {}, egress: [{action: deny}, {action: deny}]";
    for (resource, used, object) in [
        ("networks", 1, "Network red more subnets: [10.7.0.0/24]"),
        ("endpoints", 1, "Endpoint red more network: lan"),
        (
            "rules",
            2,
            "SecurityPolicy red more appliesTo: {}, ingress: [{action: deny}]",
        ),
        (
            "loadBalancerPorts",
            2,
            "LoadBalancer red more WEB, addresses: [10.0.0.101]",
        ),
        ("floatingIPs", 1, "FloatingIP red more gateway: out"),
    ] {
        let mut catalogue = base();
        let quota = |limit: usize| format!("Domain red red quota: {{{resource}: {limit}}}");
        assert_eq!(try_apply(&mut catalogue, &[policy]), "0 created");
        assert_eq!(
            try_apply(&mut catalogue, &[&quota(0), policy]),
            "0 configured; 1 unchanged"
        );
        let refused = try_apply(&mut catalogue, &[&quota(used), object]);
        let expected = format!(
            "quota exceeded: the domain would use {} {resource}, and its quota is {used}",
            used + 1
        );
        assert!(refused.starts_with("1 ") && refused.contains(&expected), "{refused}");
        assert_eq!(
            try_apply(&mut catalogue, &[&quota(used + 1), object]),
            "0 configured; 1 created"
        );
    }
}
