//! The state that a host imports for a migrating endpoint.

use datapath_common::connection::State;
use datapath_common::nat::{TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_SERVICE, TRANSLATION_SNAT};
use ipnet::IpNet;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::view::edge::PortBlock;

use crate::lab::host_and_idle_peer;
use crate::rig::namespace::eventually;
use crate::wanted::label;

/// For red/web, which has 10.0.0.1.
fn importer(datapath: &mut datapath::Datapath) -> datapath::Importer {
    let prefixes = ["10.0.0.1/32".parse().expect("a prefix")];
    datapath
        .importer(&label("red"), &label("web"), &prefixes)
        .expect("a local ID")
}

#[test]
fn connections_of_an_earlier_stay_give_way_to_imported_ones() {
    let (host, _) = host_and_idle_peer(true, false);
    // Each set fits the endpoint's quota, but both together do not.
    let [earlier, current] = [0..40_000, 39_000..79_000].map(|ports| {
        Vec::from_iter(ports.map(|ports| TrackedConnection {
            tuple: ([10, 0, 0, 1].into(), [10, 0, 0, 2].into(), 6, ports),
            state: State::Established as u32,
            idle: 0,
        }))
    });
    let counted = host.with(move |datapath| {
        importer(datapath).connections(&earlier).expect("the maps have room");
        let mut importer = importer(datapath);
        for part in current.chunks(16_384) {
            importer.connections(part).expect("the maps have room");
        }
        importer.remove_leftovers().expect("the maps are writable");
        datapath.reader().connections_by_domain().expect("the map is readable")
    });
    let counts = host.status().counts;
    assert_eq!(
        (counts.connections, counts.half_open, counted[&label("red")]),
        (40_000, 0, 40_000)
    );
}

#[test]
fn precopy_leaves_active_connections_to_the_cutover() {
    use State::{Closed, Established, Opening};
    let (host, _) = host_and_idle_peer(true, false);
    host.with(|datapath| {
        let exporter = |datapath: &datapath::Datapath| datapath.exporter(Some(&label("red")));
        let since = datapath.conntrack_clock().unwrap();
        let all = [IpNet::V4(Default::default())];
        let mut round = |only_idle, is_incremental, connections: &[(u32, State, u32)]| {
            let mut importer = importer(datapath);
            (importer.only_idle, importer.is_incremental) = (only_idle, is_incremental);
            let connections = connections.iter().map(|&(ports, state, idle)| TrackedConnection {
                tuple: ([10, 0, 0, 1].into(), [10, 0, 0, 2].into(), 6, ports),
                state: state as u32,
                idle,
            });
            importer.connections(&Vec::from_iter(connections)).unwrap();
            importer.remove_leftovers().unwrap();
            let found = exporter(datapath).connections(&all).unwrap();
            let mut found = Vec::from_iter(
                found
                    .iter()
                    .map(|entry| (entry.tuple.3, State::from_number(entry.state).unwrap())),
            );
            found.sort_unstable();
            found
        };
        // Of an earlier stay, 1 has ended and 2 goes on with a local peer.
        round(false, false, &[(1, Established, 900), (2, Established, 900)]);
        let first = [
            (2, Opening, 0),
            (3, Established, 600),
            (4, Established, 60),
            (5, Established, 1),
        ];
        assert_eq!(
            round(true, false, &first),
            [(2, Established), (3, Established), (4, Established)]
        );
        assert_eq!(
            round(false, true, &[(4, Closed, 0), (5, Established, 0)]),
            [(2, Established), (3, Established), (4, Closed), (5, Established)]
        );
        assert_eq!(
            exporter(datapath).connections_since(&all, Some(since)).unwrap().len(),
            2
        );
        assert_eq!(datapath.reader().connections_by_domain().unwrap()[&label("red")], 3);
        for (local, left) in [("10.0.0.2/32", 3), ("10.0.0.3/32", 0)] {
            importer(datapath).discard(&[local.parse().unwrap()]).unwrap();
            let counted = datapath.reader().connections_by_domain().unwrap();
            assert_eq!(counted.values().sum::<u64>(), left);
        }
    });
}

/// A host exports by port alone, so an import may include outdated records of other domains.
#[test]
fn import_keeps_the_newest_time_wait_record() {
    let (host, _) = host_and_idle_peer(true, false);
    let sequences = host.with(|datapath| {
        let block = PortBlock {
            address: [203, 0, 113, 10].into(),
            first: 1024,
            size: 128,
            retiring: false,
        };
        [(20_000, 1), (40_000, 2), (1000, 3)].map(|(age, sequence)| {
            let closed = ClosedConnection {
                age,
                addresses: 7,
                ports: 1024 << 16 | 80,
                sequence,
                timestamp: 0,
            };
            importer(datapath).closed(&[closed]).expect("the map has room");
            datapath.exporter(None).closed(&[block]).expect("the map is readable")[0].sequence
        })
    });
    assert_eq!(sequences, [1, 1, 3]);
}

/// A reset connection lasts two hours. Among the half-open ones, it would evict them and count as one.
#[test]
fn imported_ended_connections_are_not_half_open() {
    let (host, _) = host_and_idle_peer(true, false);
    let exported = host.with(|datapath| {
        let (domain, prefixes) = (label("red"), ["10.0.0.1/32".parse().expect("a prefix")]);
        let connections = [State::Opening, State::Closed, State::Reset].map(|state| TrackedConnection {
            tuple: ([10, 0, 0, 1].into(), [10, 0, 0, 2].into(), 6, state as u32),
            state: state as u32,
            idle: 0,
        });
        let imported = importer(datapath).connections(&connections);
        imported.expect("the maps have room");
        datapath
            .exporter(Some(&domain))
            .connections(&prefixes)
            .expect("the maps are readable")
    });
    assert_eq!((exported.len(), host.status().counts.half_open), (3, 1));
}

/// A host programs no gateway or load balancer of a domain until it has the domain's first port.
#[test]
fn imported_translations_wait_for_the_first_port_of_their_domain() {
    let (host, _) = host_and_idle_peer(true, false);
    let (inner, remote, external) = ([10, 0, 0, 1].into(), [198, 51, 100, 2].into(), [203, 0, 113, 10].into());
    let ports = 40_000 << 16 | 80;
    let translations = [6, 17].map(|protocol| TrackedTranslation {
        original: (inner, remote, protocol, ports),
        reply: (remote, external, protocol, 80 << 16 | 1024),
        real_ports: ports,
        flags: TRANSLATION_SNAT,
    });
    let connections = translations.map(|translation| TrackedConnection {
        tuple: translation.original,
        state: State::Established as u32,
        idle: 0,
    });
    let (domain, prefixes) = (label("red"), [IpNet::from(inner)]);
    let mut exported = host.with(move |datapath| {
        let imported = importer(datapath).connections(&connections);
        imported
            .and_then(|()| importer(datapath).translations(&translations))
            .expect("the maps have room");
        // A sweep spares all translations from the current second.
        eventually("the entries are older than that", || {
            let connections = datapath.exporter(Some(&domain)).connections(&prefixes);
            connections.expect("the maps are readable")[0].idle >= 2
        });
        datapath
            .nat_tables()
            .and_then(|tables| tables.sweep(true))
            .expect("the maps are readable");
        datapath
            .exporter(Some(&domain))
            .translations(&prefixes)
            .expect("the maps are readable")
    });
    exported.sort_by_key(|translation| translation.original);
    assert_eq!(exported, translations);
}

#[test]
fn imported_translation_does_not_displace_a_later_connection_of_another_workload() {
    let (host, _) = host_and_idle_peer(true, false);
    let (remote, external) = ([198, 51, 100, 2].into(), [203, 0, 113, 10].into());
    let workloads = [1, 2].map(|last| std::net::IpAddr::from([10, 0, 0, last]));
    // The protocol, the state and idle time of the local and the arriving connection, and which of them must stay.
    let cases = [
        (17, [(State::Established, 0), (State::Established, 9)], [1, 0]),
        (17, [(State::Established, 9), (State::Established, 0)], [0, 1]),
        (6, [(State::Established, 9), (State::Closed, 0)], [1, 0]),
        (6, [(State::Closed, 0), (State::Established, 9)], [0, 1]),
    ];
    let cases = cases.into_iter().flat_map(|case| [(case, true), (case, false)]);
    for (((protocol, connections, expected), is_inbound), port) in cases.zip(40_000_u32..) {
        let (ports, reversed) = (port << 16 | 53, 53 << 16 | port);
        let kept = host.with(move |datapath| {
            for (inner, (state, idle)) in workloads.into_iter().zip(connections) {
                let (real, original, reply, flags) = match is_inbound {
                    true => (
                        (remote, inner),
                        (remote, external),
                        (inner, remote),
                        TRANSLATION_INBOUND | TRANSLATION_SERVICE,
                    ),
                    false => (
                        (inner, remote),
                        (inner, remote),
                        (remote, external),
                        TRANSLATION_FLOATING,
                    ),
                };
                let tuple = |(source, destination), ports| (source, destination, protocol, ports);
                let connection = TrackedConnection {
                    tuple: tuple(real, ports),
                    state: state as u32,
                    idle,
                };
                let translation = TrackedTranslation {
                    original: tuple(original, ports),
                    reply: tuple(reply, reversed),
                    real_ports: ports,
                    flags,
                };
                let mut importer = importer(datapath);
                importer
                    .connections(&[connection])
                    .and_then(|()| importer.translations(&[translation]))
                    .expect("the maps have room");
            }
            workloads.map(|inner| {
                let all = datapath.exporter(Some(&label("red"))).translations(&[inner.into()]);
                all.expect("the maps are readable")
                    .iter()
                    .filter(|translation| translation.real_ports == ports)
                    .count()
            })
        });
        assert_eq!(kept, expected, "{protocol} {connections:?}, inbound: {is_inbound}");
    }
}
