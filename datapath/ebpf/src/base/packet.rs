//! The one bounds-checked way to a packet's bytes. A reference borrows the packet, and whatever may move the bytes takes
//! it mutably, so that no stale pointer can be used.

use core::ptr;

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::generated::{
    bpf_csum_diff, bpf_skb_change_tail, bpf_skb_load_bytes, bpf_skb_pull_data, bpf_skb_store_bytes,
};
use aya_ebpf::programs::TcContext;
use datapath_common::Reason;
use datapath_common::checksum::folded;
use datapath_common::vlan::{VLAN_MASK, VlanKey};

use super::headers::{Header, ether};
use super::words::clear;

/// `GSO_BY_FRAGS`: a super-packet of SCTP, in which each packet is as long as its sender made it.
pub const BY_FRAGMENTS: u32 = 0xffff;

/// A packet in a program's hands.
pub struct Packet {
    skb: *mut __sk_buff,
}

/// The traffic control index of packets that `emit` sends to the outside.
const EMITTED: u32 = 0xfab1;
/// The traffic control index of packets on an external interface without Ethernet headers.
const BARE: u32 = 0xfab2;

impl Packet {
    /// The packet of a context.
    #[inline(always)]
    pub fn new(ctx: &TcContext) -> Self {
        Self { skb: ctx.skb.skb }
    }

    /// The same packet for a callback, while whoever has it waits.
    #[inline(always)]
    pub fn again(packet: &Self) -> Self {
        Self { skb: packet.skb }
    }

    /// The kernel's handle, for helpers.
    #[inline(always)]
    pub fn skb(&mut self) -> *mut __sk_buff {
        self.skb
    }

    #[inline(always)]
    fn context(&self) -> &__sk_buff {
        // SAFETY: the kernel's context pointer is valid for the whole run.
        unsafe { &*self.skb }
    }

    /// Length of the frame in bytes, whether linear or not.
    #[inline(always)]
    pub fn len(&self) -> u32 {
        self.context().len
    }

    /// Interface of the hook.
    #[inline(always)]
    pub fn ifindex(&self) -> u32 {
        self.context().ifindex
    }

    /// Ethertype in network order, as the kernel sees it.
    #[inline(always)]
    pub fn protocol(&self) -> u16 {
        self.context().protocol as u16
    }

    /// `skb->mark`.
    #[inline(always)]
    pub fn mark(&self) -> u32 {
        self.context().mark
    }

    /// Sets `skb->mark`.
    #[inline(always)]
    pub fn set_mark(&mut self, mark: u32) {
        // SAFETY: as in `context`; the field is writable for classifiers.
        unsafe { (*self.skb).mark = mark };
    }

    /// Records that the daemon has replayed the packet. Unlike a mark, `skb->tc_index` does not affect the host's routing.
    #[inline(always)]
    pub fn set_replayed(&mut self) {
        // SAFETY: as in `context`; the field is writable for classifiers.
        unsafe { (*self.skb).tc_index = u16::MAX.into() };
    }

    #[inline(always)]
    pub fn is_replayed(&self) -> bool {
        self.context().tc_index == u16::MAX.into()
    }

    /// Whether the packet carries a VLAN tag beside its bytes.
    #[inline(always)]
    pub fn tagged(&self) -> bool {
        self.context().vlan_present != 0
    }

    /// Whether it belongs to a VLAN. A tag with ID 0 only carries a priority.
    #[inline(always)]
    pub fn in_vlan(&self) -> bool {
        self.tagged() && self.context().vlan_tci & 0xfff != 0
    }

    /// Its interface and 802.1Q VLAN. A tag of another protocol matches no VLAN.
    #[inline(always)]
    pub fn vlan(&self) -> VlanKey {
        let vlan = match self.tagged() {
            false => 0,
            true if self.context().vlan_proto as u16 == ether::TAG => self.context().vlan_tci & VLAN_MASK,
            true => u32::MAX,
        };
        VlanKey {
            ifindex: self.ifindex(),
            vlan,
        }
    }

    /// The traffic control index, in which one program leaves a note for the next.
    #[inline(always)]
    pub fn index(&self) -> u32 {
        self.context().tc_index
    }

    /// Sets [`Self::index`].
    #[inline(always)]
    pub fn set_index(&mut self, index: u32) {
        // SAFETY: as in `context`; the field is writable for classifiers.
        unsafe { (*self.skb).tc_index = index };
    }

    /// Whether `emit` has sent it to an external interface.
    #[inline(always)]
    pub fn is_emitted(&self) -> bool {
        self.context().tc_index == EMITTED
    }

    /// Makes [`Self::is_emitted`] true. A mark would affect the host's policy routing.
    #[inline(always)]
    pub fn set_emitted(&mut self) {
        // SAFETY: as in `context`; the field is writable for classifiers.
        unsafe { (*self.skb).tc_index = EMITTED };
    }

    /// Whether its interface has no Ethernet headers.
    #[inline(always)]
    pub fn is_bare(&self) -> bool {
        self.context().tc_index == BARE
    }

    /// Sets [`Self::is_bare`].
    #[inline(always)]
    pub fn set_bare(&mut self, bare: bool) {
        // SAFETY: as in `context`; the field is writable for classifiers.
        unsafe { (*self.skb).tc_index = if bare { BARE } else { 0 } };
    }

    /// `PACKET_*`: for whom the kernel takes the frame to be.
    #[inline(always)]
    pub fn kind(&self) -> u32 {
        self.context().pkt_type
    }

    /// Payload of each segment of a super-packet, 0 for an ordinary packet; [`BY_FRAGMENTS`] is no size.
    #[inline(always)]
    pub fn segment(&self) -> u32 {
        self.context().gso_size
    }

    /// How many packets it is on a wire.
    #[inline(always)]
    pub fn segments(&self) -> u32 {
        match self.segment() {
            0 => 1,
            BY_FRAGMENTS => self.context().gso_segs.max(1),
            payload => self.len().div_ceil(payload),
        }
    }

    /// Makes the first `bytes` bytes linear; truncated only if the whole packet is shorter.
    #[inline(always)]
    pub fn linear(&mut self, bytes: usize) -> Result<(), Reason> {
        let context = self.context();
        if context.data as usize + bytes <= context.data_end as usize {
            return Ok(());
        }
        if (context.len as usize) < bytes {
            return Err(Reason::Truncated);
        }
        // SAFETY: the helper checks the length itself.
        match unsafe { bpf_skb_pull_data(self.skb, bytes as u32) } {
            0 => Ok(()),
            _ => Err(Reason::Kernel),
        }
    }

    /// Cuts or extends the packet to `bytes` bytes; what is added is zero.
    #[inline(always)]
    pub fn resize(&mut self, bytes: usize) -> Result<(), Reason> {
        // SAFETY: the helper checks the length itself.
        match unsafe { bpf_skb_change_tail(self.skb, bytes as u32, 0) } {
            0 => Ok(()),
            _ => Err(Reason::Kernel),
        }
    }

    /// Copies `bytes` bytes (1 to `into`'s size, which is a power of two; else another number of them) from `offset`,
    /// linear or not.
    #[inline(always)]
    pub fn load<const N: usize>(&self, offset: u32, bytes: u32, into: &mut [u8; N]) -> Result<(), Reason> {
        const { assert!(N.is_power_of_two()) };
        // In this form the verifier sees the bounds.
        let bytes = (bytes.wrapping_sub(1) & (N as u32 - 1)) + 1;
        // SAFETY: the buffer holds `bytes` bytes; the helper checks the offset itself.
        match unsafe { bpf_skb_load_bytes(self.skb.cast(), offset, into.as_mut_ptr().cast(), bytes) } {
            0 => Ok(()),
            _ => Err(Reason::Truncated),
        }
    }

    /// The one's complement sum of 1 to `N` bytes.
    #[inline(always)]
    pub fn sum<const N: usize>(&self, offset: u32, length: u32, buffer: &mut [u8; N]) -> Result<u16, Reason> {
        clear(buffer);
        self.load(offset, length, buffer)?;
        Ok(sum(buffer))
    }

    /// Writes `bytes` bytes to `offset`, as [`Self::load`] reads them.
    #[inline(always)]
    pub fn store<const N: usize>(&mut self, offset: u32, bytes: u32, from: &[u8; N]) -> Result<(), Reason> {
        const { assert!(N.is_power_of_two()) };
        let bytes = (bytes.wrapping_sub(1) & (N as u32 - 1)) + 1;
        // SAFETY: the buffer holds `bytes` bytes; the helper checks the offset itself.
        match unsafe { bpf_skb_store_bytes(self.skb.cast(), offset, from.as_ptr().cast(), bytes, 0) } {
            0 => Ok(()),
            _ => Err(Reason::Kernel),
        }
    }

    /// The header at `offset`, which [`Self::linear`] made linear.
    #[inline(always)]
    pub fn at<H: Header>(&self, offset: usize) -> Result<&H, Reason> {
        let start = self.context().data as usize + offset;
        if start + size_of::<H>() > self.context().data_end as usize {
            return Err(Reason::Truncated);
        }
        // SAFETY: in bounds, as compared above, and any bytes are a valid `Header`; the verifier proves the bounds.
        Ok(unsafe { &*(start as *const H) })
    }

    /// [`Self::linear`] and [`Self::at`], with one bounds check if the header is linear already. It is for the fast path: in
    /// longer programs the compiler then omits later checks, which the verifier of Linux 6.1 needs.
    #[inline(always)]
    pub fn pull<H: Header>(&mut self, offset: usize) -> Option<&H> {
        let header = match self.at::<H>(offset) {
            Ok(header) => ptr::from_ref(header),
            Err(_) => {
                self.linear(offset + size_of::<H>()).ok()?;
                self.at::<H>(offset).ok()?
            }
        };
        // SAFETY: `at` has returned it, and nothing has moved the bytes since.
        Some(unsafe { &*header })
    }

    /// As [`Self::at`], to write.
    #[inline(always)]
    pub fn at_mut<H: Header>(&mut self, offset: usize) -> Result<&mut H, Reason> {
        let start = self.context().data as usize + offset;
        if start + size_of::<H>() > self.context().data_end as usize {
            return Err(Reason::Truncated);
        }
        // SAFETY: as in `at`; the mutable borrow is the only reference.
        Ok(unsafe { &mut *(start as *mut H) })
    }
}

/// The one's complement sum of a buffer.
#[inline(always)]
pub fn sum<const N: usize>(buffer: &mut [u8; N]) -> u16 {
    // SAFETY: the buffer has `N` bytes, and the helper accepts a null pointer with length 0.
    let sum = unsafe { bpf_csum_diff(ptr::null_mut(), 0, buffer.as_mut_ptr().cast(), N as u32, 0) };
    !folded(u64::from(sum as u32))
}
