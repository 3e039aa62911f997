//! Function ABI 2 as the datapath sees it. `sdk/abi2/README.md` is the reference.

use crate::Address;
use crate::step::{STEP_MIRRORS, STEP_WRITES};

layouts! {
    /// The value of `STEP_CONTEXT`, which functions know as `fabric_context`.
    Context {
        /// The packet.
        headers: Headers,
        /// The connection's state.
        state: [u64; 4],
        /// 0, or 0x100 plus the DSCP to set.
        set_dscp: u16,
        /// How many `edits` to apply.
        edit_count: u16,
        /// Bytes of `reply`.
        reply_length: u32,
        /// Requested edits.
        edits: [Edit; 4],
        /// The payload of a reply.
        reply: [u8; 512],
    }

    /// Parsed headers, in host byte order.
    Headers {
        /// Source address.
        source: Address,
        /// Destination address.
        destination: Address,
        /// Source and destination port.
        ports: [u16; 2],
        /// 4, 6, or 0 if the frame is not IP.
        ip_version: u8,
        /// IP protocol.
        protocol: u8,
        /// TCP flags.
        tcp_flags: u8,
        /// DSCP.
        dscp: u8,
        /// Bytes of the frame up to the end of the IP packet.
        length: u32,
        /// Offset of the transport header.
        transport: u16,
        /// Offset of the TCP or UDP payload.
        payload: u16,
        /// TCP sequence number.
        tcp_sequence: u32,
        /// The selected endpoint's number.
        endpoint: u32,
        /// [`OUTGOING`] and the following flags.
        flags: u32,
        /// EtherType.
        ether_type: u16,
        /// Payload bytes per GSO segment.
        gso_size: u16,
    }

    /// Bytes to overwrite.
    Edit {
        /// Offset in the frame.
        offset: u32,
        /// The number of bytes.
        length: u32,
        /// The new bytes.
        bytes: [u8; 32],
    }
}

const _: () = assert!(size_of::<Context>() == 776);

/// `Headers::flags`: the selected endpoint sent the packet.
pub const OUTGOING: u32 = 1;
/// `Headers::flags`: the connection's responder sent the packet.
pub const FROM_RESPONDER: u32 = 2;
/// `Headers::flags`: the packet is a fragment.
pub const FRAGMENT: u32 = 4;
/// `Headers::flags`: the packet is a fragment other than the first.
pub const LATER_FRAGMENT: u32 = 8;

/// Verdict: continue with the next step.
pub const NEXT: u32 = 0;
/// Verdict: drop the packet.
pub const DROP: u32 = 1;
/// Verdict: continue, and skip this step for the rest of the connection.
pub const DONE: u32 = 2;
/// Verdict: send a copy to the mirror target, and continue.
pub const MIRROR: u32 = 3;
/// Verdict: drop the packet and answer its sender.
pub const REPLY: u32 = 4;

/// In `Context::edits[0].offset`, while `edit_count` is 0: a [`crate::observe::BlockedName`] starts at its `bytes`.
pub const BLOCKED_NAME: u32 = u32::MAX;

impl Context {
    /// Whether a step with these `STEP_*` flags may return this verdict and request these edits. `headers` must be a
    /// copy that the function cannot write.
    #[must_use]
    #[inline(always)]
    pub fn is_valid(&self, headers: &Headers, verdict: u32, flags: u32) -> bool {
        let writes = flags & STEP_WRITES != 0;
        let permitted = match verdict {
            NEXT | DROP | DONE => true,
            MIRROR => flags & STEP_MIRRORS != 0,
            REPLY => writes && self.reply_length as usize <= self.reply.len(),
            _ => false,
        };
        permitted && (self.set_dscp | self.edit_count == 0 || writes && self.edits_fit(headers))
    }

    #[inline(never)]
    fn edits_fit(&self, headers: &Headers) -> bool {
        // The fixed TCP header has 20 bytes. A UDP payload starts earlier.
        let first = u32::from(headers.payload).min(u32::from(headers.transport) + 20);
        let editable = headers.payload != headers.transport && headers.flags & FRAGMENT == 0;
        let fits = |edit: &Edit| {
            editable
                && (1..=edit.bytes.len()).contains(&(edit.length as usize))
                && edit.offset >= first
                && u64::from(edit.offset) + u64::from(edit.length) <= headers.length.into()
        };
        let count = usize::from(self.edit_count);
        count <= self.edits.len()
            && self
                .edits
                .iter()
                .enumerate()
                .all(|(index, edit)| index >= count || fits(edit))
    }
}
