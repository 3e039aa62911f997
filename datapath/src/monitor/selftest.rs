//! Tests that the kernel's tunnel devices decapsulate packets which this host sends to itself.
//!
//! Each pair of device and tunnel address is tested at startup, when the device is replaced, and every minute. The test
//! never blocks, and workload traffic does not depend on it.
//!
//! Traffic that leaves this host is covered elsewhere: `offload_test` checks TCP GSO packets, and the path probes check
//! single packets in both directions.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, UdpSocket};

use aya::maps::{HashMap, Map, MapData, MapError};
use datapath_common::Address;
use datapath_common::probe::{ECHOES, PROBE_PAYLOAD, Probed, echoed, request};
use nix::sys::socket::{setsockopt, sockopt};
use overlay::object::domain::Encapsulation;
use tracing::{info, warn};

use super::poll::HostState;
use crate::bpf::bpffs::Pins;
use crate::bpf::maps::PROBES;
use crate::error::Error;
use crate::table::tables::address;

/// The start of a Geneve header with no options and an Ethernet payload (RFC 8926 section 3.4).
const GENEVE: [u8; 4] = [0, 0, 0x65, 0x58];
/// The number and size of the datagrams in the GSO packet.
const SEGMENTS: u32 = 8;
const SEGMENT: usize = 1000;
/// The sequence number of the single packet. The GSO packet's datagrams use the following ones.
const SINGLE: u32 = 1;
/// Ticks to wait for the packets to arrive.
const TIMEOUT: u32 = 3;
/// Ticks until the next test: `INTERVAL` after a pass, `RETRY_INTERVAL` after a failure.
const INTERVAL: u32 = 60;
const RETRY_INTERVAL: u32 = 5;

/// The latest self-test results, for operators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelfTest {
    /// Whether every tunnel device in use has been tested with every tunnel address. False if there is no device.
    pub done: bool,
    /// The failures with their remedies, including those of the offload test; empty if everything works.
    pub problems: Vec<String>,
    /// For each uplink and IP version, the last peer that a TCP GSO packet reached intact.
    pub reached: Vec<IpAddr>,
}

/// A tunnel address of this host, and the UDP port of a tunnel device.
type End = (IpAddr, u16);

/// The tests, one for each tunnel address and device.
#[derive(Debug, Default)]
pub(crate) struct SelfTests {
    states: BTreeMap<End, State>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    /// The device's index.
    device: u32,
    /// The nonce of the test in progress.
    nonce: Option<u64>,
    /// Ticks until the running test times out, or else until the next test.
    ticks_left: u32,
    /// `None` before the first result, `Some(None)` after a pass, and otherwise the problem.
    verdict: Option<Option<String>>,
}

impl SelfTests {
    pub(crate) fn status(&self) -> SelfTest {
        let verdicts = self.states.values().filter_map(|state| state.verdict.as_ref());
        SelfTest {
            done: !self.states.is_empty() && self.states.values().all(|state| state.verdict.is_some()),
            problems: verdicts.flatten().cloned().collect(),
            reached: Vec::new(),
        }
    }

    /// Adds state for new or replaced devices, and drops that of removed ones.
    fn sync_devices(&mut self, devices: &BTreeMap<End, u32>) {
        self.states.retain(|end, state| devices.get(end) == Some(&state.device));
        for (end, device) in devices {
            let begun = State {
                device: *device,
                ..State::default()
            };
            self.states.entry(*end).or_insert(begun);
        }
    }

    /// Whether another device is being tested with this address. Both tests would use the same `PROBES` entry.
    fn is_taken(&self, (ip, port): End) -> bool {
        let mut others = self.states.iter().filter(|(end, _)| end.0 == ip && end.1 != port);
        others.any(|(_, state)| state.nonce.is_some())
    }
}

impl SelfTests {
    /// Call it on every tick.
    pub(crate) fn poll(&mut self, host: &HostState<'_>) -> Result<(), Error> {
        let ports = [
            (Encapsulation::Vxlan, host.local.port),
            (Encapsulation::Geneve, host.local.geneve_port),
        ];
        let devices = ports.map(|(encapsulation, port)| (host.devices.index(encapsulation), port));
        let in_use = devices.into_iter().filter(|(device, _)| *device != 0);
        let ends = in_use.flat_map(|(device, port)| host.local.addresses().map(move |ip| ((ip, port), device)));
        self.sync_devices(&ends.collect());
        for (end, mut state) in self.states.clone() {
            self.step(host, end, &mut state)?;
            self.states.insert(end, state);
        }
        Ok(())
    }

    fn step(&self, host: &HostState<'_>, end: End, state: &mut State) -> Result<(), Error> {
        let ip = end.0;
        state.ticks_left = state.ticks_left.saturating_sub(1);
        let Some(nonce) = state.nonce else {
            if state.ticks_left == 0 && !self.is_taken(end) {
                let nonce = rand::random();
                expect(&mut Self::probes(host.pins)?, ip, nonce)?;
                match send(end, end.1 == host.local.geneve_port, nonce) {
                    Ok(()) => (state.nonce, state.ticks_left) = (Some(nonce), TIMEOUT),
                    Err(error) => record_result(
                        end,
                        state,
                        Some(format!("{ip} cannot send to itself, UDP port {}: {error}", end.1)),
                    ),
                }
            }
            return Ok(());
        };
        let answers = received(&Self::probes(host.pins)?, ip, nonce)?;
        if answers.len() as u32 <= SEGMENTS && state.ticks_left > 0 {
            return Ok(());
        }
        state.nonce = None;
        forget(&mut Self::probes(host.pins)?, ip)?;
        record_result(end, state, problem(end, &answers));
        Ok(())
    }

    fn probes(pins: &Pins) -> Result<HashMap<MapData, Address, Probed>, Error> {
        let map = MapData::from_pin(pins.map(PROBES)).and_then(Map::from_map_data);
        map.and_then(HashMap::try_from).map_err(Error::map("open", PROBES))
    }
}

/// Sends a single packet and a UDP GSO packet to this host's own tunnel port.
fn send((ip, port): End, geneve: bool, nonce: u64) -> io::Result<()> {
    let socket = UdpSocket::bind((ip, 0))?;
    socket.set_nonblocking(true)?;
    let segment = |sequence| {
        let mut bytes = request(sequence, nonce, 0).to_vec();
        if geneve {
            // Geneve has its VNI at the same offset as VXLAN.
            bytes[..4].copy_from_slice(&GENEVE);
        }
        bytes.resize(SEGMENT.max(PROBE_PAYLOAD), 0);
        bytes
    };
    socket.send_to(&segment(SINGLE), (ip, port))?;
    let size = i32::try_from(SEGMENT).map_err(io::Error::other)?;
    setsockopt(&socket, sockopt::UdpGsoSegment, &size)?;
    let all: Vec<u8> = (1..=SEGMENTS).flat_map(|number| segment(SINGLE + number)).collect();
    socket.send_to(&all, (ip, port)).map(|_| ())
}

/// The sequence numbers of the packets that the device decapsulated.
fn received(probes: &HashMap<MapData, Address, Probed>, ip: IpAddr, nonce: u64) -> Result<Vec<u32>, Error> {
    match probes.get(&address(ip), 0) {
        Ok(probed) if probed.nonce == nonce => {
            let numbers = probed.echoes.iter().map(|echo| echoed(*echo).0);
            Ok(numbers.filter(|number| *number != 0).collect())
        }
        // Another prober cleared the map; treat the packets as lost.
        Ok(_) | Err(MapError::KeyNotFound) => Ok(Vec::new()),
        Err(error) => Err(Error::map("read", PROBES)(error)),
    }
}

fn expect(probes: &mut HashMap<MapData, Address, Probed>, ip: IpAddr, nonce: u64) -> Result<(), Error> {
    let echoes = [0; ECHOES];
    let written = probes.insert(address(ip), Probed { nonce, echoes }, 0);
    written.map_err(Error::map("write", PROBES))
}

fn forget(probes: &mut HashMap<MapData, Address, Probed>, ip: IpAddr) -> Result<(), Error> {
    crate::bpf::maps::ignore_missing(probes.remove(&address(ip))).map_err(Error::map("write", PROBES))
}

/// Describes the failure and its remedy; `None` if all packets arrived.
fn problem((ip, port): End, arrived: &[u32]) -> Option<String> {
    let segments = arrived.iter().filter(|number| **number > SINGLE).count();
    if arrived.is_empty() {
        return Some(format!(
            "tunnel packets to {ip} do not reach the tunnel device: does a rule of this host's firewall drop UDP port {port}? \
            UDP GSO packets, and tunnels that arrive by an unexpected interface, are lost"
        ));
    }
    if segments < SEGMENTS as usize {
        return Some(format!(
            "a GSO packet of {SEGMENTS} datagrams to {ip}, UDP port {port}, does not arrive whole, {segments} came out of \
            the tunnel device: try `ethtool -K lo tx-udp-segmentation off`, and on the uplinks"
        ));
    }
    None
}

fn record_result((ip, port): End, state: &mut State, problem: Option<String>) {
    state.ticks_left = if problem.is_some() { RETRY_INTERVAL } else { INTERVAL };
    if state.verdict.as_ref() != Some(&problem) {
        match &problem {
            None => info!(%ip, port, "the self-test of the tunnel device passed"),
            Some(problem) => warn!(problem, "the self-test of the tunnel device failed"),
        }
        state.verdict = Some(problem);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_describes_the_missing_packets() {
        let end = (IpAddr::from([192, 0, 2, 1]), 4789);
        let all: Vec<u32> = (SINGLE..=SINGLE + SEGMENTS).collect();
        assert_eq!(problem(end, &all), None);
        let nothing = problem(end, &[]).expect("a problem");
        assert!(
            nothing.contains("do not reach the tunnel device") && nothing.contains("4789"),
            "{nothing}"
        );
        for arrived in [&all[..1], &all[..4], &all[1..8]] {
            let part = problem(end, arrived).expect("a problem");
            assert!(part.contains("does not arrive whole"), "{part}");
        }
    }

    #[test]
    fn status_reports_the_latest_result() {
        let end = (IpAddr::from([192, 0, 2, 1]), 4789);
        let mut tests = SelfTests::default();
        assert_eq!(tests.status(), SelfTest::default());
        tests.sync_devices(&[(end, 5)].into());
        assert_eq!(tests.status(), SelfTest::default());
        for (problem, rest) in [
            (None, INTERVAL),
            (Some("broken".to_owned()), RETRY_INTERVAL),
            (None, INTERVAL),
        ] {
            let state = tests.states.get_mut(&end).expect("a state");
            record_result(end, state, problem.clone());
            assert_eq!((state.ticks_left, state.nonce), (rest, None));
            let expected = SelfTest {
                done: true,
                problems: problem.into_iter().collect(),
                reached: Vec::new(),
            };
            assert_eq!(tests.status(), expected);
        }
    }

    #[test]
    fn every_device_is_tested_one_at_a_time_per_address() {
        let [one, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let (vxlan, geneve) = ((one, 4789), (one, 6081));
        let mut tests = SelfTests::default();
        tests.sync_devices(&[(vxlan, 5), (geneve, 6), ((other, 4789), 5)].into());
        tests.states.get_mut(&vxlan).expect("a state").nonce = Some(7);
        let taken = [vxlan, geneve, (other, 4789)].map(|end| tests.is_taken(end));
        assert_eq!(taken, [false, true, false]);
        record_result(vxlan, tests.states.get_mut(&vxlan).expect("a state"), None);
        assert!(!tests.status().done, "only one of three tests has finished");
        tests.sync_devices(&[(vxlan, 5)].into());
        assert!(tests.status().done, "the untested devices were removed");
        tests.sync_devices(&[(vxlan, 8)].into());
        assert!(!tests.status().done, "a replaced device must be tested again");
    }
}
