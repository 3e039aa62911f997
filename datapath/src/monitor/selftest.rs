//! Tests that the kernel's tunnel devices decapsulate packets which this host sends to itself.
//!
//! Asked of each device and tunnel address at the start, when there is another device, and every minute; never waits
//! for anything, and no workload's packet depends on it.
//!
//! Not tested here: what leaves this host. `offload_test` tells whether super-packets of TCP reach other hosts, path probes
//! whether single packets do and come back.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, UdpSocket};

use aya::maps::{HashMap, Map, MapData, MapError};
use datapath_common::Address;
use datapath_common::probe::{ECHOES, PROBE_PAYLOAD, Probed, echoed, request};
use nix::sys::socket::{setsockopt, sockopt};
use overlay::object::domain::Encapsulation;
use tracing::{info, warn};

use super::poll::Observed;
use crate::bpf::bpffs::Pins;
use crate::bpf::maps::PROBES;
use crate::error::Error;
use crate::table::tables::address;

/// What a Geneve header without options begins with (RFC 8926 section 3.4): Ethernet frames.
const GENEVE: [u8; 4] = [0, 0, 0x65, 0x58];
/// Datagrams of the super-packet, and bytes of each.
const SEGMENTS: u32 = 8;
const SEGMENT: usize = 1000;
/// The single packet's number; those of the super-packet follow.
const SINGLE: u32 = 1;
/// Looks that an answer may take.
const PATIENCE: u32 = 3;
/// Looks from one test to the next: after one that passed, and after one that failed.
const AGAIN: u32 = 60;
const SOON: u32 = 5;

/// What came out of the last test, for an operator to see.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelfTest {
    /// Each tunnel device that is in use was tested, with each tunnel address. False without a device.
    pub done: bool,
    /// What does not work and what to do, tunnelled TCP to other hosts included; empty if all works.
    pub problems: Vec<String>,
    /// Tunnel addresses of other hosts that a TCP super-packet reached whole: the last one by each uplink and IP version.
    pub reached: Vec<IpAddr>,
}

/// A tunnel address of this host, and the UDP port of a tunnel device.
type End = (IpAddr, u16);

/// The tests, one for each tunnel address and device.
#[derive(Debug, Default)]
pub(crate) struct Tests {
    states: BTreeMap<End, State>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    /// The device's index.
    device: u32,
    /// Under way: the nonce.
    asked: Option<u64>,
    /// Looks until it is judged, or else until the next test.
    rest: u32,
    /// `None` before the first verdict; nothing in it if all works.
    verdict: Option<Option<String>>,
}

impl Tests {
    pub(crate) fn status(&self) -> SelfTest {
        let verdicts = self.states.values().filter_map(|state| state.verdict.as_ref());
        SelfTest {
            done: !self.states.is_empty() && self.states.values().all(|state| state.verdict.is_some()),
            problems: verdicts.flatten().cloned().collect(),
            reached: Vec::new(),
        }
    }

    /// Begins with what is another device, and forgets what is gone.
    fn follow(&mut self, devices: &BTreeMap<End, u32>) {
        self.states.retain(|end, state| devices.get(end) == Some(&state.device));
        for (end, device) in devices {
            let begun = State {
                device: *device,
                ..State::default()
            };
            self.states.entry(*end).or_insert(begun);
        }
    }

    /// Whether another device is tested with this address: answers to both would stand in one place.
    fn is_taken(&self, (ip, port): End) -> bool {
        let mut others = self.states.iter().filter(|(end, _)| end.0 == ip && end.1 != port);
        others.any(|(_, state)| state.asked.is_some())
    }
}

impl Tests {
    /// To be called at every look.
    pub(crate) fn poll(&mut self, host: &Observed<'_>) -> Result<(), Error> {
        let ports = [
            (Encapsulation::Vxlan, host.local.port),
            (Encapsulation::Geneve, host.local.geneve_port),
        ];
        let devices = ports.map(|(encapsulation, port)| (host.devices.index(encapsulation), port));
        let in_use = devices.into_iter().filter(|(device, _)| *device != 0);
        let ends = in_use.flat_map(|(device, port)| host.local.addresses().map(move |ip| ((ip, port), device)));
        self.follow(&ends.collect());
        for (end, mut state) in self.states.clone() {
            self.step(host, end, &mut state)?;
            self.states.insert(end, state);
        }
        Ok(())
    }

    fn step(&self, host: &Observed<'_>, end: End, state: &mut State) -> Result<(), Error> {
        let ip = end.0;
        state.rest = state.rest.saturating_sub(1);
        let Some(nonce) = state.asked else {
            if state.rest == 0 && !self.is_taken(end) {
                let nonce = rand::random();
                expect(&mut Self::probes(host.pins)?, ip, nonce)?;
                match ask(end, end.1 == host.local.geneve_port, nonce) {
                    Ok(()) => (state.asked, state.rest) = (Some(nonce), PATIENCE),
                    Err(error) => judge(
                        end,
                        state,
                        Some(format!("{ip} cannot send to itself, UDP port {}: {error}", end.1)),
                    ),
                }
            }
            return Ok(());
        };
        let answers = heard(&Self::probes(host.pins)?, ip, nonce)?;
        if answers.len() as u32 <= SEGMENTS && state.rest > 0 {
            return Ok(());
        }
        state.asked = None;
        forget(&mut Self::probes(host.pins)?, ip)?;
        judge(end, state, problem(end, &answers));
        Ok(())
    }

    fn probes(pins: &Pins) -> Result<HashMap<MapData, Address, Probed>, Error> {
        let map = MapData::from_pin(pins.map(PROBES)).and_then(Map::from_map_data);
        map.and_then(HashMap::try_from).map_err(Error::map("open", PROBES))
    }
}

/// Sends one packet, and a super-packet of several.
fn ask((ip, port): End, geneve: bool, nonce: u64) -> io::Result<()> {
    let socket = UdpSocket::bind((ip, 0))?;
    socket.set_nonblocking(true)?;
    let segment = |sequence| {
        let mut bytes = request(sequence, nonce, 0).to_vec();
        if geneve {
            // The VNI stands where VXLAN has it.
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

/// The numbers of the packets that came out of the device.
fn heard(probes: &HashMap<MapData, Address, Probed>, ip: IpAddr, nonce: u64) -> Result<Vec<u32>, Error> {
    match probes.get(&address(ip), 0) {
        Ok(probed) if probed.nonce == nonce => {
            let numbers = probed.echoes.iter().map(|echo| echoed(*echo).0);
            Ok(numbers.filter(|number| *number != 0).collect())
        }
        // Another prober emptied the map: as if nothing had come.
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
    crate::bpf::maps::absent_is_fine(probes.remove(&address(ip))).map_err(Error::map("write", PROBES))
}

/// What does not work; nothing if all does.
fn problem((ip, port): End, heard: &[u32]) -> Option<String> {
    let segments = heard.iter().filter(|number| **number > SINGLE).count();
    if heard.is_empty() {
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

fn judge((ip, port): End, state: &mut State, problem: Option<String>) {
    state.rest = if problem.is_some() { SOON } else { AGAIN };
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
    fn what_did_not_come_is_named() {
        let end = (IpAddr::from([192, 0, 2, 1]), 4789);
        let all: Vec<u32> = (SINGLE..=SINGLE + SEGMENTS).collect();
        assert_eq!(problem(end, &all), None);
        let nothing = problem(end, &[]).expect("a problem");
        assert!(
            nothing.contains("do not reach the tunnel device") && nothing.contains("4789"),
            "{nothing}"
        );
        for heard in [&all[..1], &all[..4], &all[1..8]] {
            let part = problem(end, heard).expect("a problem");
            assert!(part.contains("does not arrive whole"), "{part}");
        }
    }

    #[test]
    fn a_verdict_stands_until_there_is_another() {
        let end = (IpAddr::from([192, 0, 2, 1]), 4789);
        let mut tests = Tests::default();
        assert_eq!(tests.status(), SelfTest::default());
        tests.follow(&[(end, 5)].into());
        assert_eq!(tests.status(), SelfTest::default());
        for (problem, rest) in [(None, AGAIN), (Some("broken".to_owned()), SOON), (None, AGAIN)] {
            let state = tests.states.get_mut(&end).expect("a state");
            judge(end, state, problem.clone());
            assert_eq!((state.rest, state.asked), (rest, None));
            let expected = SelfTest {
                done: true,
                problems: problem.into_iter().collect(),
                reached: Vec::new(),
            };
            assert_eq!(tests.status(), expected);
        }
    }

    #[test]
    fn each_device_is_tested_and_one_at_a_time_with_an_address() {
        let [one, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let (vxlan, geneve) = ((one, 4789), (one, 6081));
        let mut tests = Tests::default();
        tests.follow(&[(vxlan, 5), (geneve, 6), ((other, 4789), 5)].into());
        tests.states.get_mut(&vxlan).expect("a state").asked = Some(7);
        let taken = [vxlan, geneve, (other, 4789)].map(|end| tests.is_taken(end));
        assert_eq!(taken, [false, true, false]);
        judge(vxlan, tests.states.get_mut(&vxlan).expect("a state"), None);
        assert!(!tests.status().done, "one of three");
        tests.follow(&[(vxlan, 5)].into());
        assert!(tests.status().done, "the others are gone");
        tests.follow(&[(vxlan, 8)].into());
        assert!(!tests.status().done, "it is another device");
    }
}
