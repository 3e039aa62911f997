//! Hash element reuse. The kernel immediately reuses a removed element for another key, so a program must verify that a
//! flow cache entry belongs to its packet.

use aya::maps::{HashMap, MapData};
use datapath_common::{FLOW_ENCAPSULATE, Flow, FlowKey};

use crate::fate::to_namespace;
use crate::fixtures::{API, BLUE_DOMAIN, HOST_B, UNREACHABLE, VM, WEB};
use crate::frames::{udp4, udp6};
use crate::harness::{Context, Harness};

/// All flow cache entries.
fn cached_flows(harness: &mut Harness) -> Vec<(FlowKey, Flow)> {
    let map = HashMap::<&mut MapData, FlowKey, Flow>::try_from(harness.map("FLOWS")).expect("flows");
    map.iter().map(|entry| entry.expect("the map can be read")).collect()
}

/// Clears the flow cache, runs a frame from `WEB` and returns the resulting entry.
fn cache_flow(harness: &mut Harness, frame: &[u8]) -> (FlowKey, Flow) {
    harness.clear_flows();
    let _ = harness.fate("from_endpoint", "it is decided", frame, Context::default());
    let all = cached_flows(harness);
    assert_eq!(all.len(), 1);
    all[0]
}

#[test]
fn entry_of_another_flow_is_rejected() {
    let mut harness = Harness::new();
    for (frame, others) in [
        (
            udp4(&WEB, &API),
            [udp4(&WEB, &VM), udp4(&WEB, &UNREACHABLE), udp6(&WEB, &API)],
        ),
        (
            udp6(&WEB, &API),
            [udp6(&WEB, &VM), udp6(&WEB, &UNREACHABLE), udp4(&WEB, &API)],
        ),
    ] {
        let (key, own) = cache_flow(&mut harness, &frame);
        for other in others {
            let (_, theirs) = cache_flow(&mut harness, &other);
            // Also test torn reads, which mix fields of two valid entries.
            for taken in [
                theirs,
                Flow {
                    frame: own.frame,
                    ..theirs
                },
                Flow {
                    seal: own.seal,
                    ..theirs
                },
            ] {
                if (Flow {
                    told: own.told,
                    count: own.count,
                    actions: own.actions,
                    ..taken
                }) == own
                {
                    continue;
                }
                harness.put("FLOWS", key, taken);
                let outcome = harness.fate("from_endpoint", "another flow's entry", &frame, Context::default());
                assert_eq!((outcome, harness.trace().fast), (to_namespace(&frame), 0), "{taken:?}");
            }
        }
        let outcome = harness.fate("from_endpoint", "its own", &frame, Context::default());
        assert_eq!((outcome, harness.trace().fast), (to_namespace(&frame), 1));
    }
}

#[test]
fn partly_overwritten_entry_is_rejected() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &API);
    let (key, whole) = cache_flow(&mut harness, &frame);
    let [a, b, c] = whole.generations;
    for (what, half) in [
        (
            "flags",
            Flow {
                flags: whole.flags ^ FLOW_ENCAPSULATE,
                ..whole
            },
        ),
        ("zone", Flow { zone: 1 << 8, ..whole }),
        (
            "target",
            Flow {
                target: HOST_B,
                ..whole
            },
        ),
        (
            "segment",
            Flow {
                vni: whole.vni + 1,
                ..whole
            },
        ),
        (
            "domain",
            Flow {
                domain: BLUE_DOMAIN,
                ..whole
            },
        ),
        (
            "endpoint",
            Flow {
                endpoint: VM.endpoint,
                ..whole
            },
        ),
        ("mtu", Flow { mtu: 1, ..whole }),
        (
            "slots",
            Flow {
                slots: [whole.slots[1], whole.slots[0], whole.slots[2]],
                ..whole
            },
        ),
        (
            "generations",
            Flow {
                generations: [b.wrapping_add(1), a, c],
                ..whole
            },
        ),
        (
            "addresses",
            Flow {
                leaves: udp4(&WEB, &VM)[..12].try_into().expect("twelve"),
                ..whole
            },
        ),
        ("outer", Flow { outer: WEB.v6, ..whole }),
        (
            "seal",
            Flow {
                seal: [whole.seal[0] ^ 1, whole.seal[1]],
                ..whole
            },
        ),
    ] {
        harness.put("FLOWS", key, half);
        let outcome = harness.fate("from_endpoint", what, &frame, Context::default());
        assert_eq!((outcome, harness.trace().fast), (to_namespace(&frame), 0), "{what}");
    }
    // The keyed checksum does not cover the time of the last conntrack refresh.
    harness.put(
        "FLOWS",
        key,
        Flow {
            told: whole.told.wrapping_sub(9),
            ..whole
        },
    );
    let outcome = harness.fate("from_endpoint", "an old refresh time", &frame, Context::default());
    assert_eq!((outcome, harness.trace().fast), (to_namespace(&frame), 1));
}
