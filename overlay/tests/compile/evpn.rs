//! Filters the routes that a host has learned by EVPN.

use overlay::forwarding::Location;
use overlay::view::evpn::{EvpnRoutes, Machine};

use super::{lab, view};

const INPUT: &str = "
domain: red
hosts: {alpha: {ipv4: 192.0.2.1}, beta: {ipv4: 192.0.2.2}}
objects:
  - {stamp: 1, kind: Domain, name: red, spec: {}}
  - {stamp: 2, kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7,
     evpn: {vteps: [192.0.2.0/24], accept: [10.0.0.0/25], labels: {zone: metal}}}}
  - {stamp: 3, kind: Router, domain: red, name: core, spec: {networks: [lan]}}
  - {stamp: 4, kind: Endpoint, domain: red, name: web, spec: {network: lan, mac: '02:00:00:00:00:01', addresses: [10.0.0.5]}}
  - {stamp: 5, kind: Endpoint, domain: red, name: idle, spec: {network: lan, mac: '02:00:00:00:00:02', addresses: [10.0.0.6]}}
  - {stamp: 6, kind: SecurityPolicy, domain: red, name: p, spec: {appliesTo: {},
     ingress: [{action: allow, from: {selector: {matchLabels: {zone: metal}}}}]}}
attachments:
  - {endpoint: web, host: alpha, counter: 1, interface: tap0}
";

#[test]
fn only_trusted_vteps_and_free_accepted_addresses_are_compiled() {
    let machine = |last: u8, vtep: &str, addresses: &str| {
        let (vtep, addresses) = (
            vtep.parse().unwrap(),
            addresses.split(' ').map(|it| it.parse().unwrap()).collect(),
        );
        ([2, 0, 0, 0, 0, last].try_into().unwrap(), Machine { vtep, addresses })
    };
    let routes = EvpnRoutes {
        machines: [
            machine(1, "192.0.2.201", "10.0.0.21"),
            machine(2, "192.0.2.201", "10.0.0.22"),
            machine(3, "192.0.2.2", "10.0.0.23"),
            machine(4, "198.51.100.1", "10.0.0.24"),
            machine(
                5,
                "192.0.2.202",
                "10.0.0.1 10.0.0.5 10.0.0.6 10.0.0.25 10.0.0.200 fe80::ff:fe00:1 fe80::9",
            ),
        ]
        .into(),
        flood: ["192.0.2.2", "192.0.2.201", "198.51.100.1"]
            .map(|it| it.parse().unwrap())
            .into(),
    };
    let mut view = view(&lab::Input::read(INPUT)).unwrap();
    view.evpn.insert(7.try_into().unwrap(), routes);
    let forwarding = overlay::compile(&view, lab::node("alpha"));
    let external = forwarding.stations.iter().filter(|(_, it)| it.place != Location::Here);
    let external = external.map(|((_, mac), it)| format!("{mac} {:?} {:?} {:?}", it.place, it.addresses, it.groups));
    assert_eq!(
        Vec::from_iter(external),
        [
            "00:00:00:00:00:00 Unknown {} {0}",
            "02:00:00:00:00:05 External(192.0.2.202) {10.0.0.25, fe80::9} {0}"
        ]
    );
    let stretch = forwarding.networks.values().find_map(|it| it.stretch.as_ref()).unwrap();
    assert_eq!(
        Vec::from_iter(stretch.reserved.values().flatten().map(ToString::to_string)),
        ["10.0.0.6"]
    );
    assert_eq!(
        format!("{:?} {:?}", stretch.flood, stretch.vteps),
        "{192.0.2.201} {192.0.2.201, 192.0.2.202}"
    );
}
