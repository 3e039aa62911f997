//! Punting packets to user space, and injecting packets from it.

use std::thread;
use std::time::Duration;

use aya::maps::{MapData, RingBuf};
use datapath::{Punted, Punts, Receiver};
use datapath_common::connection::State;
use datapath_common::punt::{
    KIND_ANNOUNCEMENT, KIND_STANDBY, PUNT_BYTES, PUNT_COPY, PUNT_TAKE, PuntHeader, PuntKey, PuntRule,
};
use datapath_common::{
    LIMIT_CONNECTIONS, LIMIT_PUNT, LimitKey, NEIGHBOUR_LEARNED, NEIGHBOUR_SHARED, Neighbour, PORT_STANDBY, Port,
    Reason, mapped,
};
use etherparse::ArpOperation;

use crate::connections::key;
use crate::fate::{Fate, dropped, to_host_side, to_namespace};
use crate::fixtures::{
    self, ALL_NODES, ALL_NODES_MAC, API, BLUE, BLUE_DOMAIN, BROADCAST, DB, RED, RED_DOMAIN, UNASSIGNED, VM, WEB,
    Workload,
};
use crate::frames::{arp, ethernet, icmp6, ip4, neighbour, solicitation, udp4, udp4_ports, udp6_ports};
use crate::harness::{Context, Harness};
use crate::rules::{ALLOW, DENY, set_rules};
use crate::sniffer::Sniffer;

const KIND: u32 = 77;
const UDP: u32 = 17;

fn punt_harness(action: u32) -> Harness {
    let mut harness = Harness::new();
    for port in [53, 67] {
        let key = PuntKey {
            vni: RED,
            protocol: UDP,
            port,
        };
        harness.put("PUNT_RULES", key, PuntRule { kind: KIND, action });
    }
    // Drain the punts that earlier tests left.
    punted(&mut harness);
    harness
}

/// Drains the punt ring buffer, returning each record's header words and frame.
fn punted(harness: &mut Harness) -> Vec<([u32; 6], Vec<u8>)> {
    let mut ring = RingBuf::<&mut MapData>::try_from(harness.map("PUNTS")).expect("a ring buffer");
    let mut all = Vec::new();
    while let Some(record) = ring.next() {
        let (header, frame) = record.split_at(size_of::<PuntHeader>());
        let word = |index: usize| u32::from_ne_bytes(header[4 * index..][..4].try_into().expect("four bytes"));
        all.push((std::array::from_fn(word), frame.to_vec()));
    }
    all
}

pub(crate) fn header(endpoint: u32, frame: &[u8]) -> [u32; 6] {
    let length = u32::try_from(frame.len()).expect("short");
    [RED_DOMAIN, endpoint, RED, KIND, length, length]
}

/// Builds the packet that user space injects to deliver a frame.
pub(crate) fn injected(header: [u32; 6], frame: &[u8]) -> Vec<u8> {
    let header: Vec<u8> = header.into_iter().flat_map(u32::to_ne_bytes).collect();
    ethernet([0; 6], [0; 6], 0x0800, &[&header, frame].concat())
}

/// Runs a frame and returns whether it was consumed: neither forwarded nor counted as a drop.
fn is_consumed(harness: &Harness, frame: &[u8]) -> bool {
    let before = harness.drops();
    let (verdict, ..) = harness.run("from_endpoint", frame, Context::default()).unwrap();
    verdict == 2 && harness.drops() == before
}

#[test]
fn matching_packets_are_punted() {
    let mut harness = punt_harness(PUNT_TAKE);
    let other = udp4_ports(&WEB, &API, (1, 54), b"");
    harness.table(
        "from_endpoint",
        vec![("another port", other.clone(), to_namespace(&other))],
    );
    assert_eq!(punted(&mut harness), vec![]);

    let six = udp6_ports(&WEB, &DB, (5000, 53), b"?");
    let unspecified = Workload { v4: [0; 4], ..WEB };
    let broadcast = Workload {
        mac: BROADCAST,
        v4: [255; 4],
        v6: ALL_NODES,
        ..API
    };
    let discover = udp4_ports(&unspecified, &broadcast, (68, 67), b"discover");
    for frame in [udp4(&WEB, &API), six, discover] {
        assert!(is_consumed(&harness, &frame));
        assert_eq!(punted(&mut harness), vec![(header(WEB.endpoint, &frame), frame)]);
    }
    assert_eq!(harness.flows(), 1, "only the unpunted flow is cached");

    let spoofed = udp4(&Workload { v4: DB.v4, ..WEB }, &API);
    harness.table(
        "from_endpoint",
        vec![("of another's address", spoofed, dropped(Reason::SourceAddress))],
    );
    let long = udp4_ports(&WEB, &API, (1, 53), &[8; 2500]);
    assert!(is_consumed(&harness, &long));
    let [(header, frame)]: [_; 1] = punted(&mut harness).try_into().unwrap();
    assert_eq!((header[4], header[5]), (2542, PUNT_BYTES as u32));
    assert_eq!(frame[..], long[..PUNT_BYTES], "a long frame is truncated to PUNT_BYTES");

    set_rules(&mut harness, &[DENY], &[ALLOW]);
    harness.table(
        "from_endpoint",
        vec![("denied", udp4(&WEB, &API), dropped(Reason::Policy))],
    );
    set_rules(&mut harness, &[ALLOW], &[ALLOW]);
    harness.exhaust(WEB.endpoint, LIMIT_PUNT);
    harness.table(
        "from_endpoint",
        vec![("too many", udp4(&WEB, &API), dropped(Reason::RateLimit))],
    );
    assert_eq!(punted(&mut harness), vec![]);
}

#[test]
fn copied_packet_is_also_forwarded() {
    let mut harness = punt_harness(PUNT_COPY);
    let frame = udp4(&WEB, &API);
    harness.table("from_endpoint", vec![("copied", frame.clone(), to_namespace(&frame))]);
    let record = (header(WEB.endpoint, &frame), frame.clone());
    assert_eq!(
        punted(&mut harness),
        vec![record.clone(), record],
        "each packet is copied"
    );
    harness.exhaust(WEB.endpoint, LIMIT_PUNT);
    harness.table("from_endpoint", vec![("too many", frame.clone(), to_namespace(&frame))]);
    assert_eq!(punted(&mut harness), vec![]);
}

#[test]
fn injected_packets_are_validated_and_delivered() {
    let harness = punt_harness(PUNT_TAKE);
    let answer = udp4_ports(&API, &WEB, (53, 40_000), b"the answer");
    let to_web = |frame: &[u8]| injected(header(WEB.endpoint, frame), frame);
    let to_vm = udp4_ports(&API, &VM, (53, 40_000), b"the answer");
    let for_web = |reason| Fate::Dropped(reason, RED_DOMAIN, WEB.endpoint);
    harness.table(
        "from_punt",
        vec![
            ("IPv4", to_web(&answer), to_host_side(&answer)),
            (
                "to a tap",
                injected(header(VM.endpoint, &to_vm), &to_vm),
                to_host_side(&to_vm),
            ),
            (
                "of another domain",
                injected([9, WEB.endpoint, RED, 0, 0, 0], &answer),
                Fate::Dropped(Reason::UnknownVni, 0, 0),
            ),
            (
                "for another endpoint",
                injected(header(VM.endpoint, &answer), &answer),
                Fate::Dropped(Reason::NotHere, RED_DOMAIN, VM.endpoint),
            ),
            (
                "to nobody",
                to_web(&udp4(&API, &UNASSIGNED)),
                for_web(Reason::UnknownDestination),
            ),
            ("not here", to_web(&udp4(&API, &DB)), for_web(Reason::NotHere)),
            (
                "not IP",
                to_web(&ethernet(API.mac, WEB.mac, 0x8863, &[0; 46])),
                for_web(Reason::EtherType),
            ),
            (
                "too long",
                to_web(&ip4(&API, &WEB, 17, 0, &[0; 1431])),
                for_web(Reason::Mtu),
            ),
            (
                "cut off",
                ethernet([0; 6], [0; 6], 0x0800, &[0; 37]),
                Fate::Dropped(Reason::Truncated, 0, 0),
            ),
        ],
    );
    let six = udp6_ports(&API, &WEB, (53, 40_000), b"the answer");
    harness.table("from_punt", vec![("IPv6", to_web(&six), to_host_side(&six))]);
}

#[test]
fn injected_packets_are_subject_to_policy_and_conntrack() {
    let mut harness = punt_harness(PUNT_TAKE);
    set_rules(&mut harness, &[ALLOW], &[DENY]);
    let answer = udp4_ports(&API, &WEB, (53, 40_000), b"the answer");
    let packet = injected(header(WEB.endpoint, &answer), &answer);
    let denied = Fate::Dropped(Reason::Policy, RED_DOMAIN, WEB.endpoint);
    harness.table("from_punt", vec![("unasked", packet.clone(), denied.clone())]);
    assert!(is_consumed(&harness, &udp4(&WEB, &API)));
    let tuple = key(UDP, &WEB, &API, (40_000, 53));
    assert_eq!(harness.connection(tuple).unwrap().state, State::OneWay as u32);
    harness.table("from_punt", vec![("the answer", packet.clone(), to_host_side(&answer))]);
    assert_eq!(harness.connection(tuple).unwrap().state, State::TwoWay as u32);
    harness.port(Some(Port {
        endpoint: WEB.endpoint,
        ..fixtures::port(RED, RED_DOMAIN)
    }));
    set_rules(&mut harness, &[DENY], &[DENY]);
    harness.table("from_punt", vec![("denied after a rule change", packet, denied)]);
}

/// Regression: an injected packet was charged to its source MAC address in the previous packet's segment.
#[test]
fn injected_packet_is_charged_to_its_own_sender() {
    let mut harness = punt_harness(PUNT_TAKE);
    let answer = udp4_ports(&API, &WEB, (54, 40_000), b"unasked");
    let packet = injected(header(WEB.endpoint, &answer), &answer);
    let port = |vni, domain| Port {
        endpoint: WEB.endpoint,
        ..fixtures::port(vni, domain)
    };
    harness.port(Some(port(BLUE, BLUE_DOMAIN)));
    let _ = harness.fate(
        "from_endpoint",
        "in another segment",
        &udp4(&WEB, &API),
        Context::default(),
    );
    harness.port(Some(port(RED, RED_DOMAIN)));
    let [own, other] = [RED, BLUE].map(|vni| LimitKey {
        endpoint: harness.remote_station(vni, API.mac),
        kind: LIMIT_CONNECTIONS,
    });
    assert!(harness.limit(own).is_none() && harness.limit(other).is_none());
    harness.table("from_punt", vec![("opened", packet, to_host_side(&answer))]);
    assert!(harness.limit(own).is_some() && harness.limit(other).is_none());
}

#[test]
fn punt_api_receives_and_delivers_packets() {
    let mut harness = Harness::new();
    let name = format!("punt{}", std::process::id());
    #[expect(deprecated, reason = "the first punt channel must keep working")]
    let mut punts = Punts::open(harness.ebpf_mut(), &name).unwrap();
    let key = PuntKey {
        vni: RED,
        protocol: UDP,
        port: 53,
    };
    let rule = PuntRule {
        kind: KIND,
        action: PUNT_TAKE,
    };
    // Drain the punts that earlier tests left.
    while punts.receive().is_some() {}
    punts.add_rule(key, rule).unwrap();
    let frame = udp4(&WEB, &API);
    assert!(is_consumed(&harness, &frame));
    let Punted {
        domain,
        endpoint,
        vni,
        kind,
        length,
        frame: got,
    } = punts.receive().unwrap();
    assert_eq!(
        (domain, endpoint, vni, kind, length),
        (RED_DOMAIN, WEB.endpoint, RED, KIND, 64)
    );
    assert_eq!((got, punts.receive()), (frame.clone(), None));

    let sniffer = Sniffer::new();
    let answer = udp4_ports(&API, &WEB, (53, 40_000), b"by the channel to a workload");
    let to = Receiver {
        domain: RED_DOMAIN,
        endpoint: WEB.endpoint,
        vni: RED,
    };
    punts.deliver(to, &answer).unwrap();
    let mut captured = Vec::new();
    for _ in 0..500 {
        captured.extend(sniffer.frames_containing(b"by the channel to a workload"));
        if !captured.is_empty() {
            break;
        }
        thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(captured, vec![answer.clone()]);
    assert!(
        punts.deliver(to, &answer[..13]).is_err(),
        "shorter than an Ethernet header"
    );
    drop(punts);
    harness.table_cached(
        "from_endpoint",
        vec![("the punt rule is gone", frame.clone(), to_namespace(&frame))],
    );
}

#[test]
fn standby_port_punts_and_forwards_nothing() {
    let mut harness = punt_harness(PUNT_COPY);
    let ports = aya::maps::HashMap::<_, u32, Port>::try_from(harness.map("PORTS")).unwrap();
    let ports: Vec<_> = ports.iter().map(Result::unwrap).collect();
    for (ifindex, port) in ports {
        harness.put(
            "PORTS",
            ifindex,
            Port {
                flags: PORT_STANDBY,
                ..port
            },
        );
    }
    let foreign = udp4(&Workload { mac: DB.mac, ..WEB }, &API);
    harness.table(
        "from_endpoint",
        vec![("another MAC", foreign, dropped(Reason::SourceMac))],
    );
    assert_eq!(punted(&mut harness), vec![]);
    harness.table(
        "from_endpoint",
        vec![("the guest", udp4(&WEB, &API), dropped(Reason::Standby))],
    );
    assert_eq!(
        punted(&mut harness)[0].0[..4],
        [RED_DOMAIN, WEB.endpoint, RED, KIND_STANDBY]
    );
}

/// Another host may be about to publish an earlier announcement, so the daemon must learn of this later one.
#[test]
fn holder_of_a_shared_address_reports_only_its_gratuitous_announcements() {
    let mut harness = punt_harness(PUNT_COPY);
    let Workload { v4, v6, .. } = UNASSIGNED;
    let holder = Neighbour {
        mac: WEB.mac,
        flags: NEIGHBOUR_SHARED | NEIGHBOUR_LEARNED,
    };
    harness.prefix(RED, 4, mapped(v4), 128, holder);
    harness.prefix(RED, 6, v6, 128, holder);
    let arp = |to, operation, target| arp((WEB.mac, to), operation, (WEB.mac, v4), (to, target));
    let advertisement = |mac, to| icmp6((WEB.mac, mac), (v6, to), 136, &neighbour(0x20, v6, &[]));
    for (what, frame, reports) in [
        ("gratuitous request", arp(BROADCAST, ArpOperation::REQUEST, v4), 1),
        ("gratuitous reply", arp(BROADCAST, ArpOperation::REPLY, v4), 1),
        ("unsolicited advertisement", advertisement(ALL_NODES_MAC, ALL_NODES), 1),
        ("request", arp(BROADCAST, ArpOperation::REQUEST, API.v4), 0),
        ("reply", arp(API.mac, ArpOperation::REPLY, API.v4), 0),
        ("solicitation", solicitation(&WEB, v6, API.v6), 0),
        ("solicited advertisement", advertisement(API.mac, API.v6), 0),
    ] {
        harness.run("from_endpoint", &frame, Context::default()).unwrap();
        let kinds = Vec::from_iter(punted(&mut harness).iter().map(|(header, _)| header[3]));
        assert_eq!(kinds, vec![KIND_ANNOUNCEMENT; reports], "{what}");
    }
}
