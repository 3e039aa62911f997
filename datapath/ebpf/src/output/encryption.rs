//! Decides which tunnel packets must be encrypted. WireGuard encrypts them, behind a VXLAN device of their own
//! (`datapath/src/encryption`).

use datapath_common::{
    FLOW_MAY_BE_CLEAR, FLOW_UNENCRYPTED, Flow, PEER_CONFIRMED, Peer, Reason, SEGMENT_ENCRYPTED, SEGMENT_ENCRYPTED_ONLY,
    Segment,
};

use crate::base::maps::ENCRYPTED_PEERS;
use crate::base::walk::Walk;

/// The flags of a flow that permit clear tunnels.
pub const PERMISSIONS: u32 = FLOW_MAY_BE_CLEAR | FLOW_UNENCRYPTED;

/// The [`PERMISSIONS`] of a segment's flows.
#[inline(always)]
pub fn permissions(segment: &Segment) -> u32 {
    match segment.flags & (SEGMENT_ENCRYPTED | SEGMENT_ENCRYPTED_ONLY) {
        0 => PERMISSIONS,
        SEGMENT_ENCRYPTED => FLOW_MAY_BE_CLEAR,
        _ => 0,
    }
}

/// Whether a tunnel packet of the flow may arrive in this form.
#[inline(always)]
pub fn accepts(flow: &Flow, encrypted: bool) -> bool {
    encrypted || flow.flags & FLOW_MAY_BE_CLEAR != 0
}

/// Refuses a clear tunnel packet unless the flow's permissions allow it.
#[inline(always)]
pub fn check_arrival(walk: &Walk) -> Result<(), Reason> {
    // SAFETY: a reference is readable. Without the load, the verifier checks the whole pipeline once for each value.
    let encrypted = unsafe { core::ptr::read_volatile(&raw const walk.arrival.encrypted) };
    accepts(&walk.flow, encrypted).then_some(()).ok_or(Reason::NotEncrypted)
}

/// The encrypted tunnel that replaces `clear` for the flow, or `None` if the flow leaves in clear.
#[inline(always)]
pub fn tunnel(clear: &Peer, flow: &Flow) -> Result<Option<&'static Peer>, Reason> {
    if flow.flags & FLOW_UNENCRYPTED != 0 {
        return Ok(None);
    }
    // SAFETY: the entry stays readable during this run. If it is recycled, the packet is encrypted for another host.
    let peer = unsafe { ENCRYPTED_PEERS.get(&clear.remote) };
    if flow.flags & FLOW_MAY_BE_CLEAR != 0 && peer.is_none_or(|it| it.flags & PEER_CONFIRMED == 0) {
        return Ok(None);
    }
    peer.filter(|it| it.ifindex != 0).map(Some).ok_or(Reason::NoEncryption)
}
