//! Drift detection: outside changes to any map that only the daemon writes are found and repaired.

use std::path::Path;

use aya::maps::MapData;
use datapath::FunctionHook;
use overlay::forwarding::{Action, Direction, Forwarding, Protocol};

use crate::functions::{Object, load};
use crate::lab::two_hosts;
use crate::rig::maps::{DELETE, LOOKUP, NEXT_KEY, UPDATE, element_command, first_key};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, rule};

/// Modifies a map's first element, or inserts a zeroed one if the map is empty. Deletes an entry of a program array.
fn tamper(path: &Path) {
    let map = MapData::from_pin(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let info = map.info().expect("map info");
    let is_programs = ["PROGRAMS", "CHAIN"].iter().any(|name| path.ends_with(name));
    let (mut key, mut next) = (vec![0; info.key_size() as usize], vec![0; info.key_size() as usize]);
    let mut value = vec![0; info.value_size() as usize];
    let mut found = first_key(&map, &mut next);
    while found {
        key.clone_from(&next);
        if element_command(&map, LOOKUP, &mut key, &mut value) {
            let command = if is_programs { DELETE } else { UPDATE };
            value[0] ^= 1;
            assert!(
                element_command(&map, command, &mut key, &mut value),
                "{}",
                path.display()
            );
            return;
        }
        found = element_command(&map, NEXT_KEY, &mut key, &mut next);
    }
    assert!(!is_programs, "{}: the program array is empty", path.display());
    key.fill(0);
    value.fill(0);
    assert!(
        element_command(&map, UPDATE, &mut key, &mut value),
        "{}",
        path.display()
    );
}

#[test]
fn verify_repairs_modified_maps() {
    let (a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let echoes = |direction| rule("allow", direction, Protocol::Icmp(None, None), Action::Allow);
    let wanted = Forwarding {
        rules: vec![echoes(Direction::Egress), echoes(Direction::Ingress)],
        ..domain("red", 100, &workloads, &a, &[&b])
    };
    a.program(&wanted);
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    let object = Object::new("pass");
    load(&a, "all", FunctionHook::Packet, &object).expect("valid function");
    let mends = |map: &str| {
        assert_eq!(a.verify(), Vec::<&str>::new(), "before {map}");
        let folder = ["state", &a.maps_folder()].map(|folder| a.pins().join(folder).join(map));
        tamper(folder.iter().find(|path| path.exists()).expect("pinned map"));
        assert_eq!(a.verify(), [map]);
        a.program(&wanted);
    };
    for map in [
        "PORTS",
        "STATIONS",
        "NEIGHBOURS",
        "PREFIXES",
        "SEGMENTS",
        "DOMAINS",
        "GROUPS",
        "RULES",
        "ROUTES",
        "HOPS",
        "FLOODS",
        "PEERS",
        "VTEPS",
        "SETTINGS",
        "GENERATIONS",
        "NUMBERS",
        "LOADS",
        "PROGRAMS",
        "FUNCTIONS",
    ] {
        mends(map);
    }
    eventually("web reaches far", || web.pings("10.0.0.3", 56));
    // A deleted function program cannot be restored until it is loaded again.
    load(&a, "more", FunctionHook::Packet, &object).expect("valid function");
    mends("CHAIN");
    tamper(&a.pins().join("state/CHAIN"));
    assert_eq!(a.verify(), ["CHAIN"]);
    load(&a, "more", FunctionHook::Packet, &object).expect("another missing program is no obstacle");
    load(&a, "all", FunctionHook::Packet, &object).expect("valid function");
    assert_eq!(a.verify(), Vec::<&str>::new());
    eventually("web reaches far again", || web.pings("10.0.0.3", 56));
}
