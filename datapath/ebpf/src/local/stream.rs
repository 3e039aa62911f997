//! Frames by which daemons test whether tunnelled TCP arrives whole (`datapath/src/monitor/offload_test/mod.rs`). They go into the kernel's
//! tunnel device and come out of it, since the kernel has to treat them as a workload's. They are for a MAC address that
//! nobody has: where they pass, the daemon's packet socket sees them, and the host's stack leaves them alone.

use datapath_common::probe::{PROBE_MAC, PROBE_VNI};
use datapath_common::{Address, Reason, Settings};

use super::probe;
use crate::base::address;
use crate::base::headers::{ETHERNET, Ethernet, Ipv4, Ipv6, ether, protocol};
use crate::base::owner::{mac_words, same};
use crate::base::packet::Packet;
use crate::output::device;

/// `PACKET_OTHERHOST`.
const SOMEBODY_ELSE: u32 = 3;

/// Whether a frame of a test begins at `start`. A call of its own: who asks has to look at the packet's bounds again, which the
/// compiler would else leave out and the verifier miss.
#[inline(never)]
pub fn begins(packet: &mut Packet, start: usize) -> bool {
    if packet.linear(start + ETHERNET).is_err() {
        return false;
    }
    let Ok(frame) = packet.at::<Ethernet>(start) else {
        return false;
    };
    let nobody = mac_words(&PROBE_MAC);
    matches!(frame.ether_type, ether::IPV4 | ether::IPV6)
        && same(frame.destination, nobody)
        && same(frame.source, nobody)
}

/// Has a frame of the daemon's go to the host that its IP header is for. No workload can send such a frame: source and
/// destination are one station.
#[inline(always)]
pub fn send(packet: &mut Packet, settings: &Settings) -> Result<(), Reason> {
    if !begins(packet, 0) {
        return Ok(());
    }
    let (_, remote) = ends(packet)?;
    let local = if address::pretends(&remote) {
        &settings.ipv4
    } else {
        &settings.ipv6
    };
    device::lead(packet, local, &remote, PROBE_VNI)
}

/// Whether a frame that came from host number `host`, at `source`, may pass to the daemon.
#[inline(never)]
pub fn receive(packet: &mut Packet, source: &Address, host: u32) -> Result<(), Reason> {
    let (sender, _) = ends(packet)?;
    if packet.kind() != SOMEBODY_ELSE {
        return Err(Reason::ProbeMalformed);
    }
    if !address::same(&sender, source) {
        return Err(Reason::WrongVtep);
    }
    probe::grant(host)
}

/// Source and destination of the TCP segment in a frame.
#[inline(always)]
fn ends(packet: &mut Packet) -> Result<(Address, Address), Reason> {
    let malformed = |_| Reason::ProbeMalformed;
    packet.linear(ETHERNET + size_of::<Ipv4>()).map_err(malformed)?;
    let (source, destination, carries) = if packet.at::<Ethernet>(0)?.ether_type == ether::IPV4 {
        let header = packet.at::<Ipv4>(ETHERNET)?;
        (
            address::mapped(header.source),
            address::mapped(header.destination),
            header.protocol,
        )
    } else {
        packet.linear(ETHERNET + size_of::<Ipv6>()).map_err(malformed)?;
        let header = packet.at::<Ipv6>(ETHERNET)?;
        (
            address::address(header.source),
            address::address(header.destination),
            header.next_header,
        )
    };
    if carries == protocol::TCP {
        Ok((source, destination))
    } else {
        Err(Reason::ProbeMalformed)
    }
}
