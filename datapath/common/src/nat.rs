//! Map keys and values of NAT and load balancing.
//!
//! The destination is translated before routing and policy, and the source after them. Conntrack therefore sees the
//! *real* tuple: the source as it arrived and the destination as it leaves.

use crate::entropy::Entropy;
use crate::{Address, ConnectionKey, StationKey};

layouts! {
    /// Value of `TRANSLATIONS` and `NAT_HALF_OPEN`. The key is the tuple as it arrives, with domain and zone 0 for replies to a
    /// host's own address. An entry is valid while its connection lives and the opposite entry points back to it.
    Translation {
        /// The key of the opposite direction's entry. Swapping its source and destination gives the translated tuple.
        opposite: ConnectionKey,
        /// The ports of the real tuple, in this direction.
        real_ports: u32,
        /// The connection's domain.
        domain: u32,
        /// The workload's segment.
        vni: u32,
        /// `TRANSLATION_*`.
        flags: u32,
        /// When it was created, or became dead or orphaned, in seconds of the coarse monotonic clock.
        created: u32,
    }

    /// Value of `CHOICES`: the backend of an external connection or, for a key without a destination, a UDP socket's
    /// SNAT port. A key without a source port has a client's affinity.
    Choice {
        /// The backend.
        backend: Address,
        /// The port's position among all ports of the endpoint.
        port: u32,
        /// Last use, in seconds of the coarse monotonic clock.
        seen: u32,
    }

    /// Value of `STATION_CHOICES`, keyed by a connection's inbound tuple: the FDB entry of the endpoint whose packets
    /// the gateway node saw last. Under a key with only a domain and a destination, it is that floating IP's former holder.
    StationChoice {
        /// VNI 0 if the backend is lost. After a failed search, the MAC address identifies the segment that caused it.
        station: StationKey,
        /// The time of the last packet or failed search, in milliseconds of the coarse monotonic clock.
        seen: u32,
        /// Failed searches. From [`SEARCH_FAILURES`] on, a repetition of that segment is answered with a RST.
        failures: u32,
        /// 1 once the backend has closed the connection or the client was reset.
        closed: u32,
    }

    /// Key of `TIME_WAIT`: an SNAT connection as its server sees it.
    TimeWaitKey {
        /// A hash of both addresses.
        addresses: u32,
        /// Source port << 16 | destination port.
        ports: u32,
    }

    /// Value of `TIME_WAIT`: the client's FIN, which the server may still hold in TIME-WAIT.
    TcpMark {
        /// Milliseconds of the coarse monotonic clock.
        time: u32,
        /// The sequence number.
        sequence: u32,
        /// The timestamp option's value, or 0.
        timestamp: u32,
    }

    /// Value of `HOST_SHARES`, keyed by domain: its share of the masquerading ports in gateway mode `host`.
    HostShare {
        /// The lowest port for masquerading.
        first_port: u32,
        /// The slice that only this domain uses.
        slice: u32,
        /// The number of such slices. They are at the top of the port range, and all domains share the ports below
        /// them.
        slices: u32,
    }

    /// Key of `SERVICES`, `BACKENDS`, `FLOATING`, `PORT_OWNERS` and `SEARCH_HOSTS`.
    NatKey {
        /// Domain.
        domain: u32,
        /// `SERVICES`: protocol << 16 | port. `BACKENDS`: the [`backend_id`]. `FLOATING`: the VNI. `PORT_OWNERS`: the block's
        /// first port. `SEARCH_HOSTS`: the position in the search list.
        number: u32,
        /// `SERVICES`: the frontend address. `FLOATING`: the inner address. `PORT_OWNERS`: the SNAT address. Otherwise
        /// zero.
        address: Address,
    }

    /// Key of `PORT_BLOCKS`, and with index 0 of `PORT_PRESSURE` and `PORT_HOLD`.
    BlockKey {
        /// Domain.
        domain: u32,
        /// A local endpoint.
        endpoint: u32,
        /// 1 for IPv4, 0 for IPv6.
        v4: u32,
        /// The block's index, from 0.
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
        /// Unused; 0.
        previous: u64,
        /// The router that internal clients send to.
        router_mac: [u8; 6],
        /// The backends' port.
        target_port: u16,
        /// 0 for none, 1 to hash the client's address alone, or 1 plus the seconds for which a client keeps its backend.
        affinity: u32,
        /// `SERVICE_*`. Releases up to 0.3 leave it zero.
        zero: u32,
    }

    /// Key of `SERVICE_BACKENDS` and `SOURCE_RANGES`.
    ServiceKey {
        /// The key in `SERVICES`.
        service: NatKey,
        /// A backend, or a client.
        address: Address,
    }

    /// Key of `POOLS`.
    PoolKey {
        /// A hash of the backends' addresses. Pools never change, and services with equal backends share one.
        pool: u64,
        /// The chunk's index. The first [`MAGLEV_CHUNKS`] chunks hold the Maglev table as 16-bit backend numbers. The
        /// rest hold the backends' addresses.
        chunk: u64,
    }
}

/// The bits with the number of a service's further pools. Each has an entry in `SERVICES`: see [`SHARD_SHIFT`].
pub const SERVICE_SHARDS: u32 = 0xff;
/// Only the clients in `SOURCE_RANGES` may connect.
pub const SERVICE_RESTRICTED: u32 = 1 << 8;
/// The backends are in `SERVICE_BACKENDS`.
pub const SERVICE_LISTED: u32 = 1 << 9;
/// The position of a further pool's index in `NatKey::number`.
pub const SHARD_SHIFT: u32 = 24;
/// In a value of `SERVICE_BACKENDS`, above the backend's port: it gets new connections.
pub const BACKEND_ACTIVE: u32 = 1 << 16;
/// In the same value: the backend is outside the domain.
pub const BACKEND_EXTERNAL: u32 = 1 << 17;

/// The entry translates replies.
pub const TRANSLATION_REPLY: u32 = 1;
/// The connection came from outside.
pub const TRANSLATION_INBOUND: u32 = 2;
/// The connection goes to a load balancer.
pub const TRANSLATION_SERVICE: u32 = 4;
/// The connection occupies an SNAT port.
pub const TRANSLATION_SNAT: u32 = 8;
/// The connection uses a floating IP.
pub const TRANSLATION_FLOATING: u32 = 16;
/// The TCP connection has lost its backend or external address, and is reset at its next segment.
pub const TRANSLATION_DEAD: u32 = 32;
/// The UDP flow has a newer translation. This entry still translates replies for [`ORPHAN_TIME`]. A forward entry of mode
/// `host` has it while its connection moves to another conntrack zone.
pub const TRANSLATION_ORPHAN: u32 = 64;
/// A TFTP transfer, which has the translation of its request with another server port.
pub const TRANSLATION_TFTP: u32 = 128;
/// A transparent host port forwarded the connection, so its replies return there.
pub const TRANSLATION_RELAYED: u32 = 256;
/// The conntrack domain of the host's own connections.
pub const HOST_DOMAIN: u32 = (1 << 30) - 1;
/// Failed searches after which a connection counts as lost. One may fail while an endpoint migrates.
pub const SEARCH_FAILURES: u32 = 2;
/// Seconds for which a new entry is kept while its opposite entry or its connection is still missing.
pub const TRANSLATION_GRACE: u32 = 2;
/// Seconds for which a replaced translation takes replies. A cached flow uses it for up to 2.6 s more, and a resolver waits 5 s.
pub const ORPHAN_TIME: u32 = 8;

/// Milliseconds for which a server may hold a connection in TIME-WAIT.
pub const TIME_WAIT_LENGTH: u32 = 70_000;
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

/// A hash of an address that is the same on all hosts. It identifies the chosen backend in a transit frame.
#[inline(always)]
#[must_use]
pub const fn backend_id(address: [u32; 4]) -> u32 {
    Entropy::of(false, address, [0; 4], 0).hash()
}

impl Service {
    /// Its `SERVICE_*`.
    #[inline(always)]
    #[must_use]
    pub const fn options(&self) -> u32 {
        self.zero
    }
}

impl TcpMark {
    /// Whether a server that holds this FIN's connection in TIME-WAIT accepts the SYN (RFC 6191). The margins cover the
    /// FIN's payload and the segments after it.
    #[inline(always)]
    #[must_use]
    pub const fn permits(&self, syn: &Self) -> bool {
        const MARGIN: u32 = 1 << 17;
        const HALF: u32 = 1 << 31;
        syn.sequence.wrapping_sub(self.sequence).wrapping_sub(MARGIN) < HALF - 2 * MARGIN
            && (self.timestamp == 0 || syn.timestamp == 0 || syn.timestamp.wrapping_sub(self.timestamp) < HALF - MARGIN)
    }
}

impl HostShare {
    /// Ports per slice. The slices take at most half of the range.
    #[inline(always)]
    #[must_use]
    pub fn slice_size(&self) -> u32 {
        (((1 << 16) - self.first_port) / 2 / self.slices.max(1)).min(256)
    }
}

/// The Maglev slot of a client's address and port.
#[inline(always)]
#[must_use]
pub const fn maglev_slot(client: [u32; 4], port: u32) -> usize {
    Entropy::of(false, client, [0; 4], port as u64).hop(MAGLEV_SLOTS as u32) as usize
}

/// Which of a service's pools a client's address and port go to.
#[inline(always)]
#[must_use]
pub const fn shard(client: [u32; 4], port: u32, shards: u32) -> u32 {
    Entropy::of(false, client, [0; 4], port as u64).hop(MAGLEV_SLOTS as u32 * shards) / MAGLEV_SLOTS as u32
}
