//! How much of a thing an endpoint may cause: token buckets in `LIMITS`, and how many connections it may hold.
//! Nobody is refused a connection: what is beyond a fair share stands apart from all others' ([`LIMIT_CONNECTIONS`]).

use crate::MemberKey;
#[cfg(doc)]
use crate::remote_station;

/// `LimitKey::kind`: ICMP errors sent to an endpoint.
pub const LIMIT_ICMP: u32 = 1;
/// `LimitKey::kind`: group frames and others that go to all of a segment, and what neighbours tell one.
pub const LIMIT_BROADCAST: u32 = 2;
/// `LimitKey::kind`: packets that the slow path decides.
pub const LIMIT_SLOW: u32 = 3;
/// `LimitKey::kind`: packets given to user space.
pub const LIMIT_PUNT: u32 = 4;
/// `LimitKey::kind`: connections that begin; those beyond it are kept apart, in `CROWDED`, as is what was closed.
pub const LIMIT_CONNECTIONS: u32 = 5;
/// `LimitKey::kind`: ICMP errors that a station sends to others.
pub const LIMIT_RELATED: u32 = 6;
/// `LimitKey::kind`: first fragments; what those beyond it said is kept apart, in `CROWDED_FRAGMENTS`.
pub const LIMIT_FRAGMENTS: u32 = 7;

/// `LimitKey::kind`: decisions that are remembered for the first time; packets beyond it are decided one by one.
pub const LIMIT_FLOWS: u32 = 8;
/// `LimitKey::kind`: packets to the resolver.
pub const LIMIT_DNS: u32 = 9;
/// `LimitKey::kind`: frames reported for address learning.
pub const LIMIT_LEARN: u32 = 10;
/// `LimitKey::kind`: packets reported because their destination is not learned yet.
pub const LIMIT_RESOLVE: u32 = 11;
/// `LimitKey::kind`: ports tried in an exhaustive search, at the rate of `LIMIT_SLOW`.
pub const LIMIT_PORTS: u32 = 12;
/// `LimitKey::kind`: replies to health checks, at the rate of `LIMIT_DNS`.
pub const LIMIT_HEALTH: u32 = 13;
/// `LimitKey::kind`: new drop samples, at the rate of `LIMIT_ICMP`.
pub const LIMIT_SAMPLES: u32 = 14;
/// `LimitKey::kind`: packets that wait for SNAT ports, at the rate of `LIMIT_SLOW`.
pub const LIMIT_HELD: u32 = 15;
/// `LimitKey::kind`, by domain: steps of searches for a connection's backend, at the rate of `LIMIT_SLOW`.
pub const LIMIT_SEARCH: u32 = 16;

/// A token bucket's.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// How many in a second.
    pub second: u64,
    /// How many at once after a pause.
    pub burst: u64,
}

/// Of `LIMIT_ICMP`.
pub const RATE_ICMP: Rate = rate(100, 100);
/// Of `LIMIT_BROADCAST`, unless the segment sets a rate.
pub const RATE_BROADCAST: Rate = rate(5000, 10_000);
/// Of `LIMIT_SLOW`.
pub const RATE_SLOW: Rate = rate(100_000, 200_000);
/// Of `LIMIT_DNS`.
pub const RATE_DNS: Rate = rate(5000, 256);
/// Of `LIMIT_PUNT` and `LIMIT_LEARN`.
pub const RATE_PUNT: Rate = rate(100, 200);
/// Of `LIMIT_CONNECTIONS`.
pub const RATE_CONNECTIONS: Rate = rate(2000, 8192);
/// Of `LIMIT_RELATED`: what Linux sends by default (`net.ipv4.icmp_msgs_per_sec`).
pub const RATE_RELATED: Rate = rate(1000, 1000);
/// Of `LIMIT_FRAGMENTS`.
pub const RATE_FRAGMENTS: Rate = rate(200, 1000);
/// Of `LIMIT_FLOWS`. All that one sender may remember at once is a quarter of `FLOWS`; after that, what he sends takes
/// at least 24 seconds to push out all others' that have no packets meanwhile.
pub const RATE_FLOWS: Rate = rate(4000, 32_768);

const fn rate(second: u64, burst: u64) -> Rate {
    Rate { second, burst }
}

/// `Connection::endpoint` of those that came faster than their opener's fair rate, or are closed.
pub const CROWD: u32 = u32::MAX;
/// The default [`Capacity`].
pub const CONNECTIONS_MAX: u32 = 262_144;
/// The entries that are reserved for domains with few connections, at the default capacity.
pub const CONNECTIONS_RESERVE: u32 = CONNECTIONS_MAX / 4;
/// The connections that a domain may take from the reserve.
pub const CONNECTIONS_FLOOR: u32 = 1024;
/// [`Capacity::per_endpoint`] at the default capacity.
pub const ESTABLISHED_MAX: u32 = CONNECTIONS_MAX / 4;
/// A UDP exchange with a single answer may use only this fraction of the quotas, so that finished queries displace nothing.
pub const EXCHANGE_FRACTION: u64 = 8;

/// The number of established connections that `CONNECTIONS` takes. All quotas derive from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity(pub u32);

impl Capacity {
    /// The connections that an endpoint may open. As many may be opened to it.
    #[must_use]
    #[inline(always)]
    pub const fn per_endpoint(self) -> u64 {
        self.0 as u64 / 4
    }

    /// Whether a domain that holds `held` connections may have another while `free` entries remain. It must leave as many
    /// as it holds, and a quarter of the table.
    #[must_use]
    #[inline(always)]
    pub const fn admits(self, held: u64, free: u64) -> bool {
        held.saturating_add(self.0 as u64 / 4) < free || held < CONNECTIONS_FLOOR as u64 && free > 0
    }

    /// The most connections that a domain can reach while the other domains hold `others`.
    #[must_use]
    pub fn per_domain(self, others: u64) -> u64 {
        let left = u64::from(self.0).saturating_sub(others);
        (left.saturating_sub(u64::from(self.0) / 4) / 2).max(left.min(CONNECTIONS_FLOOR.into()))
    }
}

/// [`Capacity::admits`] at the default capacity.
#[must_use]
pub const fn shares(held: u64, free: u64) -> bool {
    Capacity(CONNECTIONS_MAX).admits(held, free)
}

/// Of `LimitKey::endpoint`: not an endpoint's number, but a station's of another host ([`remote_station`]). Of
/// `Connection::endpoint` and keys of `ESTABLISHED`: what other hosts' workloads opened to the endpoint.
pub const LIMIT_REMOTE: u32 = 1 << 31;
/// Of keys of `ESTABLISHED`: not an endpoint's number, but a domain's; 0 stands for all.
pub const ESTABLISHED_DOMAIN: u32 = 1 << 30;

/// Key of `AUDITS` that counts connections that found `CONNECTIONS` full, or too many of their endpoint's or domain's in
/// it, and stay where they were.
pub const AUDIT_CONNECTIONS_FULL: MemberKey = MemberKey {
    set: u32::MAX,
    index: 0,
};
/// Key of `AUDITS` that counts VXLAN packets whose reserved bits are set and were ignored (RFC 7348 section 5).
pub const AUDIT_VXLAN_RESERVED: MemberKey = MemberKey {
    set: u32::MAX,
    index: 1,
};
