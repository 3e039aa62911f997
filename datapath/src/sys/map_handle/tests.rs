use aya::EbpfLoader;
use aya::maps::lpm_trie::Key;
use datapath_common::{Hop, MemberKey, Route, RouteKey, mapped};

use super::*;
use crate::bpf::object::OBJECT;

fn hop(index: u32) -> (MemberKey, Hop) {
    let hop = Hop {
        vni: index,
        address: [7; 16],
    };
    (MemberKey { set: 1, index }, hop)
}

fn route(third: u8) -> (Key<RouteKey>, Route) {
    let key = RouteKey {
        router: 1_u32.to_be_bytes(),
        family: 4_u32.to_be_bytes(),
        address: mapped([10, 0, third, 0]),
    };
    let route = Route {
        kind: 1,
        vni: third.into(),
        set: 0,
        hops: 0,
    };
    (Key::new(64 + 96 + 24, key), route)
}

fn elements<K: Pod, V: Pod>(ebpf: &aya::Ebpf, name: &'static str, has_batches: bool) -> MapHandle<K, V> {
    let mut elements = MapHandle::of(name, ebpf.map(name).expect("a map")).expect("the sizes agree");
    elements.has_batches = has_batches;
    elements
}

#[test]
fn elements_are_written_read_and_removed_with_and_without_batches() {
    for has_batches in [true, false] {
        let ebpf = EbpfLoader::new().load(OBJECT).expect("create the maps");
        let hops: MapHandle<MemberKey, Hop> = elements(&ebpf, "HOPS", has_batches);
        assert_eq!(hops.read().expect("read"), BTreeMap::new());
        let all: Vec<_> = (0..10_000).map(hop).collect();
        hops.put(&all).expect("write");
        assert_eq!(hops.read().expect("read"), all.iter().copied().collect());
        assert_eq!(hops.get(&hop(77).0).expect("get"), Some(hop(77).1));
        let gone: Vec<_> = (0..10_000).step_by(2).map(|index| hop(index).0).collect();
        for _ in 0..2 {
            hops.remove(&gone).expect("missing keys are ignored");
        }
        let odd = all.iter().filter(|(key, _)| key.index % 2 == 1);
        assert_eq!(hops.read().expect("read"), odd.copied().collect());

        let slots: MapHandle<u32, u32> = elements(&ebpf, "GENERATIONS", has_batches);
        slots.put(&[(0, 5), (81_919, 6)]).expect("write");
        let read = slots.read().expect("read");
        assert_eq!((read.len(), read[&0], read[&1], read[&81_919]), (81_920, 5, 0, 6));
    }
}

#[test]
fn a_trie_is_read_and_written() {
    for has_batches in [true, false] {
        let ebpf = EbpfLoader::new().load(OBJECT).expect("create the maps");
        let routes: MapHandle<Key<RouteKey>, Route> = elements(&ebpf, "ROUTES", has_batches);
        let all: Vec<_> = (0..200).map(route).collect();
        routes.put(&all).expect("write");
        routes.remove(&[route(3).0, route(3).0, route(4).0]).expect("removed");
        let (mut cursor, mut seen) = (Cursor::default(), Vec::new());
        while !cursor.is_done() {
            seen.extend(routes.read_next(&mut cursor, 7).expect("read"));
        }
        let mut vnis: Vec<u32> = seen.iter().map(|(_, route)| route.vni).collect();
        vnis.sort_unstable();
        assert_eq!(vnis, (0..200).filter(|n| ![3, 4].contains(n)).collect::<Vec<_>>());
    }
}

#[test]
fn full_map_is_reported_and_earlier_entries_remain() {
    for has_batches in [true, false] {
        let mut loader = EbpfLoader::new();
        loader.map_max_entries("HOPS", 100).map_max_entries("ROUTES", 10);
        let ebpf = loader.load(OBJECT).expect("create the maps");
        let hops: MapHandle<MemberKey, Hop> = elements(&ebpf, "HOPS", has_batches);
        let stopped = hops.put(&(0..200).map(hop).collect::<Vec<_>>()).expect_err("full");
        assert!(
            matches!(
                stopped,
                BatchError {
                    done: 100,
                    error: Error::Full { table: "HOPS" }
                }
            ),
            "{stopped:?}"
        );
        assert_eq!(hops.read().expect("read").len(), 100);
        let routes: MapHandle<Key<RouteKey>, Route> = elements(&ebpf, "ROUTES", has_batches);
        let stopped = routes.put(&(0..20).map(route).collect::<Vec<_>>()).expect_err("full");
        assert!(
            matches!(
                stopped,
                BatchError {
                    done: 10,
                    error: Error::Full { table: "ROUTES" }
                }
            ),
            "{stopped:?}"
        );
    }
}

#[test]
fn mismatched_key_or_value_size_is_refused() {
    let ebpf = EbpfLoader::new().load(OBJECT).expect("create the maps");
    let map = ebpf.map("HOPS").expect("a map");
    assert!(matches!(
        MapHandle::<u32, Hop>::of("HOPS", map),
        Err(Error::Part("HOPS"))
    ));
    assert!(matches!(
        MapHandle::<MemberKey, u32>::of("HOPS", map),
        Err(Error::Part("HOPS"))
    ));
}
