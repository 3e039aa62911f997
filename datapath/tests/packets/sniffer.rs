//! Captures frames that are really transmitted. Flooded copies are, even under `BPF_PROG_TEST_RUN`.

use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use nix::libc;

use crate::fixtures;

/// A packet socket on the loopback, where the copies are transmitted.
pub(crate) struct Sniffer(OwnedFd);

/// `ETH_P_ALL` in network byte order.
const ALL: u16 = (libc::ETH_P_ALL as u16).to_be();

impl Sniffer {
    pub(crate) fn new() -> Self {
        // SAFETY: no pointers.
        let socket = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_NONBLOCK, i32::from(ALL)) };
        assert!(socket >= 0, "cannot open a packet socket");
        // SAFETY: the descriptor was opened above and has no other owner.
        let socket = unsafe { OwnedFd::from_raw_fd(socket) };
        let mut address = unbound_address();
        address.sll_ifindex = i32::try_from(fixtures::LOOPBACK).expect("small");
        let size = u32::try_from(size_of_val(&address)).expect("small");
        // SAFETY: the address outlives the call and has the given size.
        let bound = unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size) };
        assert_eq!(bound, 0, "cannot bind to the loopback");
        Self(socket)
    }

    /// Returns the transmitted frames that contain `mark`, which tells them apart from other tests' frames.
    pub(crate) fn frames_containing(&self, mark: &[u8]) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        while let Some((frame, outgoing)) = self.next() {
            if outgoing && frame.windows(mark.len()).any(|window| window == mark) {
                frames.push(frame);
            }
        }
        frames
    }

    /// The next frame, and whether it was outgoing.
    fn next(&self) -> Option<(Vec<u8>, bool)> {
        let (mut buffer, mut from) = (vec![0_u8; 4096], unbound_address());
        let mut size = u32::try_from(size_of_val(&from)).expect("small");
        let source = (&raw mut from).cast();
        let (bytes, most) = (buffer.as_mut_ptr().cast(), buffer.len());
        // SAFETY: the buffers outlive the call and have the given sizes.
        let length = unsafe { libc::recvfrom(self.0.as_raw_fd(), bytes, most, 0, source, &raw mut size) };
        buffer.truncate(usize::try_from(length).ok()?);
        Some((buffer, from.sll_pkttype == libc::PACKET_OUTGOING))
    }
}

fn unbound_address() -> libc::sockaddr_ll {
    // SAFETY: integers and arrays of them, for which zero is valid.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = ALL;
    address
}
