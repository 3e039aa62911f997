//! Drops of malformed and unsolicited path probes.
//!
//! Modelled hosts send no probes, and probe requests are not modelled.

use etherparse::Ethernet2HeaderSlice;

use crate::model::{ETHERNET, Reason};

/// VNI of probes, in VXLAN only.
pub(crate) const VNI: u32 = 0xff_fffe;
/// Ethertype of the inner frame.
const ETHER_TYPE: u16 = 0x88b5;
/// The magic, version and kind at the start of a 24-byte probe reply.
const REPLY_HEADER: [u8; 4] = [b'F', b'P', 1, 2];
const LENGTH: usize = 24;

/// The drop reason for a frame on the probe VNI (T4e).
pub(crate) fn drop_reason(frame: &[u8]) -> Reason {
    let ether_type = Ethernet2HeaderSlice::from_slice(frame).map(|header| header.ether_type().0);
    let probe = frame.get(ETHERNET..ETHERNET + LENGTH);
    match (ether_type, probe) {
        (Ok(ETHER_TYPE), Some(probe)) if probe.starts_with(&REPLY_HEADER) => Reason::ProbeUnexpected,
        _ => Reason::ProbeMalformed,
    }
}
