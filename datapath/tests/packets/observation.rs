//! Drop samples and the flow log's ring.

use aya::maps::{Array, HashMap, PerCpuArray, RingBuf};
use datapath_common::observe::{OBSERVE_FLOWS, Sample, SampleKey};
use datapath_common::{LIMIT_EVENTS, Reason, Settings};

use crate::fixtures::{API, RED_DOMAIN, WEB};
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
    let mut harness = Harness::new();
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

/// Room for about 80 events. A ring is at least a page, which may have 16 KiB.
const RING: usize = 16_384;

fn logging_harness() -> Harness {
    let mut harness = Harness::sized(&[("FLOW_EVENTS", RING as u32)]);
    let mut map = Array::<_, Settings>::try_from(harness.map("SETTINGS")).expect("an array");
    let settings = map.get(&0, 0).expect("settings");
    let kernel = settings.kernel | OBSERVE_FLOWS;
    map.set(0, Settings { kernel, ..settings }, 0).expect("written");
    harness
}

fn open_200_flows_twice(harness: &Harness) {
    let mut frame = udp4(&WEB, &API);
    for port in (0..200).chain(0..200) {
        frame[35] = port;
        send(harness, &frame);
    }
}

/// The bytes of each buffered event, and the number of lost events.
fn drain_events(harness: &mut Harness) -> (Vec<usize>, usize) {
    let lost = PerCpuArray::<_, u64>::try_from(harness.map("EVENTS_LOST")).expect("counters");
    let lost: u64 = lost.get(&0, 0).expect("read").iter().sum();
    let mut ring = RingBuf::try_from(harness.map("FLOW_EVENTS")).expect("a ring");
    let buffered = std::iter::from_fn(|| ring.next().map(|it| it.len())).collect();
    (buffered, lost as usize)
}

#[test]
fn every_event_is_buffered_or_counted_as_lost() {
    let mut harness = logging_harness();
    open_200_flows_twice(&harness);
    let (buffered, lost) = drain_events(&mut harness);
    assert!(
        lost > 0 && buffered.iter().sum::<usize>() > RING * 3 / 4,
        "{buffered:?}"
    );
    assert_eq!(lost + buffered.len(), 200);
}

#[test]
fn domain_above_its_rate_leaves_half_of_the_ring() {
    let mut harness = logging_harness();
    harness.exhaust(RED_DOMAIN, LIMIT_EVENTS);
    open_200_flows_twice(&harness);
    let (buffered, lost) = drain_events(&mut harness);
    assert!(buffered[1..].iter().sum::<usize>() <= RING / 2, "{buffered:?}");
    assert_eq!(lost + buffered.len(), 200);
}
