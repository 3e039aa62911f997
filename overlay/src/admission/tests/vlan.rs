//! Admission of provider networks, trunks and bindings without a node.

use super::edge::try_apply;
use super::{Catalogue, red};

fn base() -> Catalogue {
    let mut catalogue = red();
    let objects = [
        "Router red core networks: [lan]",
        "Network red site subnets: [10.9.0.0/24], provider: {name: phys, vlan: 9, gateways: [10.9.0.254, 'fe80::1']}",
        "Endpoint red sub network: site, addresses: [10.9.0.1], trunk: {parent: red/web, vlan: 20}",
        "Endpoint red free network: site, binding: {interface: tap0}",
        "Domain blue blue dscp: EF",
    ];
    let outcome = try_apply(&mut catalogue, &objects);
    assert_eq!(outcome.matches("created").count(), objects.len(), "{outcome}");
    catalogue
}

/// Each line is an object and a part of the reason for its refusal.
const REFUSED: &str = "\
Network blue x subnets: [10.8.0.0/24], provider: {name: phys, vlan: 9} | VLAN 9 of phys belongs to network red/site
Network red x subnets: [10.8.0.0/24], provider: {name: phys, vlan: 9} | belongs to network red/site
Network red x subnets: [10.8.0.0/24], provider: {name: phys, gateways: [10.7.0.1]} | no host address
Network red x subnets: [10.8.0.0/24], provider: {name: phys, gateways: [10.8.0.1, 10.8.0.2]} | only one gateway
Network red site subnets: [10.9.0.0/24], provider: {name: phys, vlan: 9, gateways: [10.9.0.1]} | endpoint sub has
Network red lan subnets: [10.0.0.0/24], provider: {name: phys} | remove it from Router core
Router red core networks: [lan, site] | no Router can join it
Domain red red encryption: required | not encrypted
LoadBalancer red lb WEB, addresses: [10.9.0.100] | provider network
Endpoint red x network: site, addresses: [10.9.0.254] | spec.addresses
Endpoint red x network: lan, trunk: {parent: web, vlan: 20} | endpoint sub has VLAN 20
Endpoint red x network: lan, trunk: {parent: sub, vlan: 21} | cannot have subports
Endpoint red web network: lan, trunk: {parent: free, vlan: 21} | cannot have subports
Endpoint red x network: lan, trunk: {parent: nobody, vlan: 21} | no endpoint nobody
Endpoint red x network: lan, trunk: {parent: web, vlan: 21}, binding: {interface: tap1} | takes no `binding`
Endpoint red x network: lan, binding: {host: true} | spec.binding.node
Gateway red out router: core, mode: host, interface: eth0, vlan: 3 | spec.vlan";

#[test]
fn conflicting_settings_are_refused() {
    for (object, reason) in REFUSED.lines().map(|line| line.split_once(" | ").unwrap()) {
        let outcome = try_apply(&mut base(), &[object]);
        assert!(outcome.contains(reason), "{object}: {outcome}");
    }
}

#[test]
fn one_apply_cannot_give_a_vlan_to_two_domains() {
    let objects =
        ["blue", "red"].map(|domain| format!("Network {domain} x subnets: [10.8.0.0/24], provider: {{name: phys}}"));
    assert_eq!(
        try_apply(&mut base(), &[&objects[0], &objects[1]]),
        "0 created; 1 spec.provider: the untagged VLAN of phys belongs to network blue/x"
    );
}
