//! Map keys and values of NAT and load balancing.
//!
//! The destination is translated before routing and policy, and the source after them. Conntrack therefore sees the *real*
//! tuple: the source as it arrived and the destination as it leaves.

use crate::entropy::Entropy;
use crate::{Address, ConnectionKey};

layouts! {
    /// Value of `TRANSLATIONS` and `NAT_HALF_OPEN`. The key is the tuple as it arrives, with domain 0 for replies to a host's own
    /// address. An entry is valid while its connection lives and the opposite entry points back to it.
    Translation {
        /// The key of the opposite direction. Packets leave with its reverse.
        opposite: ConnectionKey,
        /// The ports of the real tuple, in this direction.
        real_ports: u32,
        /// The connection's domain.
        domain: u32,
        /// The workload's segment.
        vni: u32,
        /// `TRANSLATION_*`.
        flags: u32,
        /// Creation time, in seconds of the coarse monotonic clock.
        created: u32,
    }

    /// Value of `CHOICES`: the backend of an external connection, or, for a key without destination, a UDP socket's SNAT port.
    Choice {
        /// The backend.
        backend: Address,
        /// The port's position among all ports of the endpoint.
        port: u32,
        /// Last use, in seconds of the coarse monotonic clock.
        seen: u32,
    }

    /// Key of `SERVICES`, `BACKENDS`, `FLOATING` and `PORT_OWNERS`.
    NatKey {
        /// Domain.
        domain: u32,
        /// Protocol << 16 | port; the [`backend_id`]; 0; the block's first port.
        number: u32,
        /// The service address; zero; the inner address; the SNAT address.
        address: Address,
    }

    /// Key of `PORT_BLOCKS`, and with index 0 of `PORT_PRESSURE`.
    BlockKey {
        /// Domain.
        domain: u32,
        /// A local endpoint.
        endpoint: u32,
        /// 1 for IPv4, 0 for IPv6.
        v4: u32,
        /// From 0.
        index: u32,
    }

    /// Value of `PORT_BLOCKS`.
    PortBlock {
        /// SNAT address.
        address: Address,
        /// First port.
        first: u32,
        /// Ports per block.
        size: u32,
        /// The endpoint's number of blocks in this family.
        blocks: u32,
    }

    /// Value of `SERVICES`.
    Service {
        /// Its pool in `POOLS`; 0 without backends.
        pool: u64,
        /// The pool before the last change, or 0.
        previous: u64,
        /// The router that internal clients send to.
        router_mac: [u8; 6],
        /// The backends' port.
        target_port: u16,
        /// 1 to hash the client's address alone.
        affinity: u32,
        /// Zero.
        zero: u32,
    }

    /// Key of `POOLS`.
    PoolKey {
        /// A hash of the backends' addresses. Pools never change, and services with equal backends share one.
        pool: u64,
        /// The first [`MAGLEV_CHUNKS`] hold the Maglev table as 16-bit backend numbers, the others the addresses.
        chunk: u64,
    }
}

/// The entry translates replies.
pub const TRANSLATION_REPLY: u32 = 1;
/// The connection came from outside.
pub const TRANSLATION_INBOUND: u32 = 2;
/// The connection goes to a load balancer.
pub const TRANSLATION_SERVICE: u32 = 4;
/// The connection occupies an SNAT port.
pub const TRANSLATION_SNAT: u32 = 8;
/// Seconds for which a new entry is kept while its opposite entry or its connection is still missing.
pub const TRANSLATION_GRACE: u32 = 2;

/// The lowest port that translation assigns.
pub const FIRST_PORT: u32 = 1024;
/// Value of `PORT_PRESSURE`: a free port was hard to find.
pub const PORTS_SCARCE: u32 = 1;
/// Value of `PORT_PRESSURE`: no port was free.
pub const PORTS_EXHAUSTED: u32 = 2;

/// Value of `POOLS`. With the kernel's overhead it fits a 2 KiB allocation.
pub type Chunk = [u8; CHUNK];
/// Bytes of a [`Chunk`].
pub const CHUNK: usize = 1920;
/// Chunks of a Maglev table.
pub const MAGLEV_CHUNKS: usize = 8;
/// Slots of a Maglev table: the largest prime that fits.
pub const MAGLEV_SLOTS: usize = 7673;

impl ConnectionKey {
    /// The tuple of the other direction.
    #[must_use]
    pub const fn reversed(&self) -> Self {
        Self {
            ports: self.ports.rotate_left(16),
            source: self.destination,
            destination: self.source,
            ..*self
        }
    }
}

/// A hash of an address that all hosts agree on. It names the chosen backend in a transit frame.
#[inline(always)]
#[must_use]
pub const fn backend_id(address: [u32; 4]) -> u32 {
    Entropy::of(false, address, [0; 4], 0).hash()
}

/// The Maglev slot of a client's address and port.
#[inline(always)]
#[must_use]
pub const fn maglev_slot(client: [u32; 4], port: u32) -> usize {
    Entropy::of(false, client, [0; 4], port as u64).hop(MAGLEV_SLOTS as u32) as usize
}
