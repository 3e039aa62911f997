//! Predicts the verdicts of the test function `picky.c`, since the model has no functions. It drops packets by address
//! and length, and passes multicast, broadcast, ARP and ND. Functions run after policy and conntrack, but before the
//! output checks.

use aya::include_bytes_aligned;
use overlay::model::{Account, Reason, Verdict};

use super::flow::TestPacket;
use super::hosts::GENEVE;
use super::world::{Entrance, World};

/// The function's object file. It is installed on both the flow and the packet hook.
pub(crate) static PROGRAM: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/picky.o"));
/// The drop reason for packets that the function rejects.
pub(crate) const REFUSED: &str = "function";

const ETHERNET: usize = 14;
/// The size of the UDP header plus a VXLAN header, or a Geneve header without options.
const TUNNEL: usize = 16;

/// Whether the domain's functions drop a packet, given the model's verdict for it.
pub(crate) fn refuse(world: &World, sent: &TestPacket, verdict: &Verdict, account: &Account) -> bool {
    let is_asked = match verdict {
        Verdict::Deliver { .. } | Verdict::Encapsulate { .. } => true,
        Verdict::Drop { reason, .. } => matches!(reason, Reason::Mtu | Reason::NoRoute | Reason::Ecn),
        Verdict::Pass | Verdict::Vlan { .. } | Verdict::Flood { .. } | Verdict::Reply(_) => false,
    };
    let owner = account.owner.as_ref().map(|(domain, _)| domain);
    let mut plans = world.plans.iter().filter(|plan| plan.functions);
    if !is_asked || !plans.any(|plan| Some(&plan.domain()) == owner) {
        return false;
    }
    match sent.entrance {
        Entrance::Port(..) => picky_drops(&sent.packet),
        Entrance::Underlay => picky_drops(&sent.packet[inner_offset(&sent.packet)..]),
        Entrance::Exhausted(..) | Entrance::Stack(..) => false,
    }
}

/// The offset of the inner frame in a valid tunnel packet.
fn inner_offset(packet: &[u8]) -> usize {
    let udp = match packet[12..14] {
        [0x08, 0x00] => ETHERNET + usize::from(packet[14] & 0xf) * 4,
        _ => ETHERNET + 40,
    };
    let is_geneve = packet[udp + 2..udp + 4] == GENEVE.to_be_bytes();
    let options = if is_geneve {
        usize::from(packet[udp + 8] & 0x3f) * 4
    } else {
        0
    };
    udp + TUNNEL + options
}

fn picky_drops(frame: &[u8]) -> bool {
    let [source, destination] = match frame.get(12..14) {
        Some([0x08, 0x00]) => [29, 33],
        Some([0x86, 0xdd]) if frame[20] != 58 => [37, 53],
        _ => return false,
    };
    let ends = u32::from(frame[source]) + u32::from(frame[destination]);
    frame[0] & 1 == 0 && (ends % 8 == 3 || frame.len() % 8 == 7)
}
