//! Compares a provider network with the model: all kinds of frames between all pairs of senders and receivers.
//!
//! A test run has one interface, which stands for a port and for the provider's. It cannot follow the copy of a broadcast from the
//! VLAN, so `tests/vlan` covers those.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use datapath::{Interface, MapWriter};
use datapath_common::vlan::{MACHINES_MAC, Vlan, VlanExit, VlanKey};
use datapath_common::{FLOW_FLOOD, Reason, Station, StationKey};
use etherparse::ArpOperation;
use overlay::forwarding::{FdbEntry, Forwarding, Location};
use overlay::model::{Host, Ingress, Model, Verdict};
use overlay::object::Spec;
use overlay::object::domain::{DefaultPolicy, Encapsulation};
use overlay::view::PolicyVersion;

use super::hosts::{B, HERE, node, vtep};
use super::{plan, programs, scene};
use crate::fixtures::{LOOPBACK, WEB, Workload};
use crate::frames::{self, echo4, echo6, ethernet, icmp6, udp4_ports, udp6_ports};
use crate::harness::{Context, Harness};

const OBJECTS: &str = "
{ kind: Network, domain: d, name: n, spec: { subnets: [10.0.0.0/24], provider: { name: site, labels: { zone: lan } } } }
---
{ kind: SecurityPolicy, domain: d, name: p, spec: { appliesTo: {},
  ingress: [{ action: allow, from: { selector: { matchLabels: { zone: lan } } }, protocol: udp }, { action: allow, protocol: icmp }],
  egress: [{ action: allow, to: { selector: { matchLabels: { zone: lan } } }, protocol: tcp }, { action: allow, protocol: udp, ports: [80] }] } }";
/// The interface to which the programs send the VLAN's frames.
const WIRE: u32 = 77;

fn forwarding() -> Forwarding {
    let mut plan = scene::plan(0, Encapsulation::Vxlan);
    plan.endpoints
        .iter_mut()
        .filter(|endpoint| endpoint.host != Some(HERE))
        .for_each(|endpoint| endpoint.host = Some(B));
    let mut view = plan.view(&[HERE, B].map(|host| (node(host), vtep(host, true, false))).into());
    view.routers.clear();
    view.spec.default_policy = DefaultPolicy::Deny;
    view.networks.retain(|name, _| *name == plan::name(0));
    for document in overlay::manifest::parse("test", OBJECTS).unwrap() {
        match document.object.spec {
            Spec::Network(spec) => view.networks.get_mut(&plan::name(0)).unwrap().spec.provider = spec.provider,
            Spec::SecurityPolicy(spec) => {
                view.policies = [(document.object.name, vec![PolicyVersion::Says(spec)])].into()
            }
            other => panic!("{other:?}"),
        }
    }
    overlay::compile(&view, node(HERE))
}

/// The endpoints, a machine, and senders that mix their addresses.
fn parties(forwarding: &Forwarding) -> Vec<Workload> {
    let endpoints = forwarding
        .stations
        .iter()
        .filter(|(_, entry)| entry.place != Location::Unknown);
    let endpoints = endpoints.map(|((_, mac), entry)| workload(mac.octets(), entry));
    let machine = Workload {
        mac: [2, 0x51, 0, 0, 0, 1],
        v4: [198, 51, 100, 1],
        v6: (0x2001_0db8_u128 << 96 | 1).to_be_bytes(),
        ..WEB
    };
    let mixed = |endpoint: Workload| {
        [
            Workload {
                mac: machine.mac,
                ..endpoint
            },
            Workload {
                mac: endpoint.mac,
                ..machine
            },
            endpoint,
        ]
    };
    endpoints.flat_map(mixed).chain([Workload { ..machine }]).collect()
}

fn workload(mac: [u8; 6], entry: &FdbEntry) -> Workload {
    entry
        .addresses
        .iter()
        .rev()
        .fold(Workload { mac, ..WEB }, |workload, address| match address {
            IpAddr::V4(address) => Workload {
                v4: address.octets(),
                ..workload
            },
            IpAddr::V6(address) => Workload {
                v6: address.octets(),
                ..workload
            },
        })
}

fn frames_between(from: &Workload, to: &Workload) -> Vec<Vec<u8>> {
    let link = (from.mac, to.mac);
    let mut all = vec![
        frames::tcp4_flags(from, to, 0x02),
        frames::tcp4_back(from, to, 0x12),
        frames::tcp6(from, to, b"x"),
        echo4(from, to, 8, 1),
        echo6(from, to, 129, 1),
        frames::solicitation(from, from.v6, to.v6),
    ];
    for ports in [
        (5000, 80),
        (5001, 80),
        (80, 5000),
        (68, 67),
        (67, 68),
        (546, 547),
        (547, 546),
    ] {
        all.extend([udp4_ports(from, to, ports, b"x"), udp6_ports(from, to, ports, b"x")]);
    }
    all.extend((130..=137).map(|kind| icmp6(link, (from.v6, to.v6), kind, &frames::neighbour(0, from.v6, &[]))));
    all.extend(
        [ArpOperation::REQUEST, ArpOperation::REPLY]
            .map(|operation| frames::arp(link, operation, (from.mac, from.v4), ([0; 6], to.v4))),
    );
    all.extend([0x8035, 0x88b5].map(|ether_type| ethernet(from.mac, to.mac, ether_type, &[0; 46])));
    all.push(frames::icmp_error(
        &udp4_ports(to, from, (5000, 80), b"x"),
        None,
        (3, 4),
        1400,
    ));
    all
}

fn run(harness: &Harness, program: &str, frame: &[u8]) -> String {
    harness.clear_trace();
    harness.run(program, frame, Context::default()).unwrap();
    let trace = harness.trace();
    match Reason::from_number(trace.reason) {
        Some(reason) => reason.name().into(),
        None if trace.flags & FLOW_FLOOD != 0 => format!("VLAN and {}", trace.copies.count_ones() - 1),
        None if trace.egress == WIRE => "VLAN and 0".into(),
        None => format!("interface {}", trace.egress),
    }
}

#[test]
fn provider_network_forwards_like_the_model() {
    let (_namespace, mut harness, forwarding) = (programs::namespace(), Harness::small(), forwarding());
    let interface = |ifindex| Interface {
        ifindex,
        mac: [0; 6],
        namespace: false,
    };
    let interfaces = BTreeMap::from_iter(
        forwarding
            .ports
            .keys()
            .cloned()
            .zip([LOOPBACK].into_iter().chain(100..).map(interface)),
    );
    harness.clear();
    harness.settings(datapath_common::Settings {
        kernel: harness.kernel_flags(),
        ..crate::fixtures::settings()
    });
    let mut maps = MapWriter::open(harness.loaded(), &programs::config()).unwrap();
    maps.apply(&forwarding, &interfaces, |_, _| crate::harness::peer_b4())
        .unwrap();
    let (endpoint, port) = forwarding.ports.first_key_value().unwrap();
    let (vni, own) = (port.vni, port.mac.octets());
    let announcement = ethernet(own, [2, 0x51, 0, 0, 0, 1], 0x8035, &[0; 46]);
    assert_eq!(run(&harness, "from_endpoint", &announcement), "no_provider");

    let machines = StationKey {
        vni: vni.get(),
        mac: MACHINES_MAC,
        zero: [0; 2],
    };
    let provider = harness.value::<_, Station>("STATIONS", &machines).unwrap().ifindex;
    harness.put(
        "VLANS",
        VlanKey {
            ifindex: LOOPBACK,
            vlan: 0,
        },
        Vlan {
            provider,
            vni: vni.get(),
            ..Vlan::ZERO
        },
    );
    harness.put(
        "VLAN_EXITS",
        provider,
        VlanExit {
            ifindex: WIRE,
            mtu: 1500,
            ..VlanExit::ZERO
        },
    );
    let ingress = Ingress {
        host: node(HERE),
        domain: forwarding.domain.clone(),
        endpoint: endpoint.clone(),
        host_mac: None,
    };
    let mut model = Model::of([(
        node(HERE),
        Host {
            domains: [(forwarding.domain.clone(), forwarding.clone())].into(),
            ..Host::default()
        },
    )]);

    let (parties, mut seen) = (parties(&forwarding), BTreeSet::new());
    let all = Workload {
        mac: [0xff; 6],
        v4: [255; 4],
        v6: (0xff02_u128 << 112 | 1).to_be_bytes(),
        ..WEB
    };
    let frames = Vec::from_iter(
        parties
            .iter()
            .flat_map(|from| parties.iter().chain([&all]).flat_map(|to| frames_between(from, to))),
    );
    // The second round finds connections and cached flows.
    for frame in frames.iter().chain(&frames) {
        let (program, verdict) = match frame[6..12] == own {
            true => ("from_endpoint", model.from_endpoint(&ingress, frame, Duration::ZERO)),
            false if frame[0] & 1 == 1 => continue,
            false => ("from_outside", model.from_vlan(node(HERE), vni, frame, Duration::ZERO)),
        };
        let expected = match verdict {
            Verdict::Pass => "interface 0".into(),
            Verdict::Deliver { endpoint, .. } => format!("interface {}", interfaces[&endpoint].ifindex),
            Verdict::Vlan { endpoints, .. } => format!("VLAN and {}", endpoints.len()),
            Verdict::Drop { reason, .. } => reason.name().into(),
            other => panic!("{other:?}"),
        };
        assert_eq!(run(&harness, program, frame), expected, "{program} {frame:02x?}");
        seen.insert(expected);
    }
    for outcome in [
        "interface 1",
        "VLAN and 0",
        "VLAN and 1",
        "policy",
        "source_address",
        "source_mac",
        "rogue_server",
    ] {
        assert!(seen.contains(outcome), "no frame has the outcome {outcome}: {seen:?}");
    }
}
