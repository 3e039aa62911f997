//! Drop samples and the flow log's ring.

use aya::maps::{Array, HashMap, PerCpuArray, RingBuf};
use datapath_common::observe::{OBSERVE_FLOWS, Sample, SampleKey};
use datapath_common::{Reason, Settings};

use crate::fixtures::{API, WEB};
use crate::frames::udp4;
use crate::harness::{Context, Harness};

fn send(harness: &Harness, frame: &[u8]) {
    harness
        .run("from_endpoint", frame, Context::default())
        .expect("test run");
}

/// The previous packet on the CPU may belong to another domain.
#[test]
fn unparsed_frame_is_not_sampled_with_earlier_tuple() {
    let Some(mut harness) = Harness::new() else { return };
    harness.clear_map::<SampleKey, Sample>("DROP_SAMPLES");
    let (mut spoofed, mut not_ip) = (udp4(&WEB, &API), udp4(&WEB, &API));
    spoofed[26] ^= 1;
    not_ip[11..14].copy_from_slice(&[0xee, 0x88, 0xb5]);
    [&spoofed, &not_ip, &spoofed, &not_ip]
        .into_iter()
        .for_each(|it| send(&harness, it));
    let map = HashMap::<_, SampleKey, Sample>::try_from(harness.map("DROP_SAMPLES")).expect("samples");
    let found = Vec::from_iter(map.iter().flatten().map(|(key, it)| (key.outcome, it.count.packets)));
    assert_eq!(found, [(Reason::SourceAddress as u32, 2)]);
}

#[test]
fn every_event_is_buffered_or_counted_as_lost() {
    let Some(mut harness) = Harness::sized(&[("FLOW_EVENTS", 4096)]) else {
        return;
    };
    let mut map = Array::<_, Settings>::try_from(harness.map("SETTINGS")).expect("an array");
    let settings = map.get(&0, 0).expect("settings");
    map.set(
        0,
        Settings {
            kernel: settings.kernel | OBSERVE_FLOWS,
            ..settings
        },
        0,
    )
    .expect("written");
    let mut frame = udp4(&WEB, &API);
    for port in (0..100).chain(0..100) {
        frame[35] = port;
        send(&harness, &frame);
    }
    let lost = PerCpuArray::<_, u64>::try_from(harness.map("EVENTS_LOST")).expect("counters");
    let lost: u64 = lost.get(&0, 0).expect("read").iter().sum();
    let mut ring = RingBuf::try_from(harness.map("FLOW_EVENTS")).expect("a ring");
    let buffered = std::iter::from_fn(|| ring.next().map(drop)).count() as u64;
    assert!(lost > 0 && buffered > 0);
    assert_eq!(lost + buffered, 100);
}
