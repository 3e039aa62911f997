//! Tests of lowering on top of installed tables.

use overlay::forwarding::{Direction, Location, Peer, Route};
use overlay::object::domain::DefaultPolicy;

use crate::lower::sim::{
    LOCAL_MAC, group, grouped, ip, label, lower_onto, mac, neighbour, remote_node, routed, rule, station, station_key,
    vni,
};
use crate::lower::*;

#[test]
fn unchanged_sets_and_routers_keep_their_ids() {
    let wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    assert_eq!(lower_onto(&first, &wanted), first);

    let mut other = wanted.clone();
    other.rules.push(rule(Direction::Egress, None, Peer::Any, 443));
    let second = lower_onto(&first, &other);
    assert_eq!(second.domains[&11].ingress, first.domains[&11].ingress);
    assert_ne!(second.domains[&11].egress, first.domains[&11].egress);
    assert_eq!(
        (&second.routes, &second.hops, &second.stations),
        (&first.routes, &first.hops, &first.stations)
    );

    let router = other.routers.get_mut(&label("gw")).expect("router exists");
    router
        .routes
        .insert("10.8.0.0/16".parse().expect("a prefix"), Route::Blackhole);
    let third = lower_onto(&second, &other);
    assert_eq!((&third.domains, &third.rules), (&second.domains, &second.rules));
    let numbers = [&first, &second, &third].map(|tables| tables.segments[&200].router);
    assert!(numbers[0] == numbers[1] && numbers[1] != numbers[2], "{numbers:?}");
    assert!(
        third
            .routes
            .keys()
            .all(|key| key.data.router == numbers[2].to_be_bytes())
    );
}

#[test]
fn new_endpoint_changes_only_its_own_entries() {
    let wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    let mut more = wanted.clone();
    // The new endpoint's selector sorts first, which renumbers all groups.
    more.rules = vec![
        rule(Direction::Ingress, Some(2), Peer::Group(4), 80),
        rule(Direction::Egress, Some(4), Peer::Any, 53),
    ];
    group(&mut more, "web", [2]);
    group(&mut more, "db", [4]);
    let mut app = more.stations[&(vni(100), mac(LOCAL_MAC))].clone();
    app.place = Location::Host(remote_node());
    app.addresses = [ip("10.0.0.3")].into();
    app.groups = [2, 4].into();
    more.stations.insert((vni(100), mac([2, 0, 0, 0, 0, 3])), app);
    let second = lower_onto(&first, &more);
    assert_eq!((&second.rules, &second.domains), (&first.rules, &first.domains));
    let (mut neighbours, mut stations) = (first.neighbours.clone(), first.stations.clone());
    let app = [2, 0, 0, 0, 0, 3];
    neighbours.extend([neighbour(100, "10.0.0.3", app, 0)]);
    stations.extend([grouped(station(100, app, 5), 1 << 1 | 1 << 3)]);
    assert_eq!((second.neighbours, second.stations), (neighbours, stations));
}

#[test]
fn group_with_changed_members_gets_an_unused_bit() {
    let mut wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    group(&mut wanted, "web", [3]);
    let one = lower_onto(&first, &wanted);
    assert_eq!(one.rules, first.rules, "a single changed entry is updated in place");

    let denies = Forwarding {
        default_policy: DefaultPolicy::Deny,
        ..wanted.clone()
    };
    let denying = lower_onto(&first, &denies);
    let bits = |tables: &Tables| tables.stations[&station_key(100, LOCAL_MAC)].groups;
    assert_eq!(
        and(bits(&denying), tested_bits(&first)),
        [0; 4],
        "a new default policy needs bits that the old rules do not test"
    );

    group(&mut wanted, "db", [1]);
    let swapped = lower_onto(&first, &wanted);
    assert_eq!(
        swapped.stations, first.stations,
        "swapped groups change the rules, not the entries"
    );
    assert_ne!(swapped.rules, first.rules);

    group(&mut wanted, "web", [1, 3]);
    group(&mut wanted, "db", []);
    let both = lower_onto(&first, &wanted);
    let web = bits(&both);
    let of_three = both.rules_of(both.domains[&11].egress)[0].subject;
    assert_eq!(web[0], 1 << 1 | 1 << of_three, "group 1 is unchanged and keeps its bit");
    assert_eq!(tested_bits(&first)[0] >> of_three & 1, 0);
}
