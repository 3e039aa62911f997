//! Per-endpoint rate limits (the token buckets in `LIMITS`) and conntrack quotas. Connections above a quota are not
//! refused, but kept in an overflow table ([`LIMIT_CONNECTIONS`]).

#[cfg(doc)]
use crate::remote_station;
use crate::{LimitKey, MemberKey};

/// `LimitKey::kind`: ICMP errors sent to an endpoint.
pub const LIMIT_ICMP: u32 = 1;
/// `LimitKey::kind`: BUM frames, and forwarded ARP and ND messages.
pub const LIMIT_BROADCAST: u32 = 2;
/// `LimitKey::kind`: packets that take the slow path.
pub const LIMIT_SLOW: u32 = 3;
/// `LimitKey::kind`: packets punted to user space.
pub const LIMIT_PUNT: u32 = 4;
/// `LimitKey::kind`: new connections. Those above the limit go to the overflow table `CROWDED`, as do closed ones.
pub const LIMIT_CONNECTIONS: u32 = 5;
/// `LimitKey::kind`: ICMP errors that a workload sends.
pub const LIMIT_RELATED: u32 = 6;
/// `LimitKey::kind`: first fragments. The state of those above the limit goes to `CROWDED_FRAGMENTS`.
pub const LIMIT_FRAGMENTS: u32 = 7;

/// `LimitKey::kind`: new flow cache entries. Flows above the limit stay on the slow path.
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
/// `LimitKey::kind`: answers to rejected packets, at the rate of `LIMIT_PUNT`.
pub const LIMIT_REJECT: u32 = 17;
/// `LimitKey::kind`, by domain: [`POLICY_STEPS`] lookups of a policy evaluation, after the first as many.
pub const LIMIT_POLICY: u32 = 18;
/// `LimitKey::kind`: names that functions report with their drops, at the rate of `LIMIT_ICMP`.
pub const LIMIT_NAMES: u32 = 19;
/// `LimitKey::kind`: translations of new and of closed connections, at the rate of `LIMIT_CONNECTIONS`. Those above the
/// limit go to `NAT_CROWDED`.
pub const LIMIT_TRANSLATIONS: u32 = 20;
/// `LimitKey::kind`, by domain: new entries of `STEP_HALF_OPEN`. Those above the limit go to `STEP_CROWDED`.
pub const LIMIT_STEP_STATE: u32 = 21;
/// `LimitKey::kind`, by domain: new entries of `CHOICES`, at the rate of `LIMIT_CONNECTIONS`. Choices above the limit
/// are not remembered.
pub const LIMIT_CHOICES: u32 = 22;
/// `LimitKey::kind`, by domain: flow log events while `FLOW_EVENTS` is more than half full, at the rate of
/// `LIMIT_CONNECTIONS`.
pub const LIMIT_EVENTS: u32 = 23;
/// `LimitKey::kind`, for endpoint 0: no bucket, but the endpoint that last took tokens of `LIMIT_SLOW`, and since when.
pub const LIMIT_SLOW_USER: u32 = 24;
/// The lookups that cost one token of `LIMIT_POLICY`.
pub const POLICY_STEPS: u32 = 256;

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// Tokens added per second.
    pub second: u64,
    /// The bucket's capacity.
    pub burst: u64,
}

/// The rate of `LIMIT_ICMP`.
pub const RATE_ICMP: Rate = rate(100, 100);
/// The rate of `LIMIT_BROADCAST`, unless the segment sets its own.
pub const RATE_BROADCAST: Rate = rate(5000, 10_000);
/// The rate of `LIMIT_SLOW`.
pub const RATE_SLOW: Rate = rate(100_000, 200_000);
/// The rate of `LIMIT_DNS`.
pub const RATE_DNS: Rate = rate(5000, 256);
/// The rate of `LIMIT_PUNT` and `LIMIT_LEARN`.
pub const RATE_PUNT: Rate = rate(100, 200);
/// The rate of `LIMIT_CONNECTIONS`.
pub const RATE_CONNECTIONS: Rate = rate(2000, 8192);
/// The rate of `LIMIT_RELATED` and `LIMIT_STEP_STATE`. It equals Linux's default (`net.ipv4.icmp_msgs_per_sec`).
pub const RATE_RELATED: Rate = rate(1000, 1000);
/// The rate of `LIMIT_FRAGMENTS`.
pub const RATE_FRAGMENTS: Rate = rate(200, 1000);
/// The rate of `LIMIT_FLOWS`. One sender's burst fills a quarter of `FLOWS`. After that, it needs at least 24 seconds
/// to evict the idle entries of all others.
pub const RATE_FLOWS: Rate = rate(4000, 32_768);
/// The rate of `LIMIT_POLICY`: ten million lookups per second, and 131,072 in one evaluation.
pub const RATE_POLICY: Rate = rate(40_000, 512);

const fn rate(second: u64, burst: u64) -> Rate {
    Rate { second, burst }
}

/// `Connection::endpoint` in the overflow table: the connection was opened above the rate limit, or is closed.
pub const CROWD: u32 = u32::MAX;
/// The slots of each CPU in `TOKENS` and `ESTABLISHED_DELTAS`.
pub const CPU_SLOTS: usize = 256;
/// A CPU adds its changes to a counter of `ESTABLISHED` when they reach this amount.
pub const COUNTER_BATCH: i32 = 32;

layouts! {
    /// A slot of `TOKENS`: tokens that a CPU has taken in advance.
    CpuTokens {
        /// Their bucket.
        key: LimitKey,
        /// How many are left.
        left: u64,
    }

    /// A slot of `ESTABLISHED_DELTAS`: a CPU's changes that a counter of `ESTABLISHED` does not include yet.
    CpuDelta {
        /// The counter.
        key: u32,
        /// The sum of the changes.
        delta: i32,
    }
}

/// The default [`Capacity`].
pub const CONNECTIONS_MAX: u32 = 262_144;
/// The entries that are reserved for domains with few connections, at the default capacity.
pub const CONNECTIONS_RESERVE: u32 = CONNECTIONS_MAX / 4;
/// The connections that a domain may take from the reserve.
pub const CONNECTIONS_FLOOR: u32 = 1024;
/// [`Capacity::per_endpoint`] at the default capacity.
pub const ESTABLISHED_MAX: u32 = CONNECTIONS_MAX / 4;
/// UDP exchanges with a single reply may fill only 1/`EXCHANGE_FRACTION` of a quota, so that finished queries do not
/// displace other connections.
pub const EXCHANGE_FRACTION: u64 = 8;

/// The number of established connections that `CONNECTIONS` holds. All quotas derive from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity(pub u32);

impl Capacity {
    /// The quota of connections that an endpoint opens. A separate quota of the same size applies to those opened to
    /// it.
    #[must_use]
    #[inline(always)]
    pub const fn per_endpoint(self) -> u64 {
        self.0 as u64 / 4
    }

    /// Whether a domain that holds `held` connections may add one while `free` entries remain. `free` must exceed
    /// `held` plus a quarter of the table, except for the domain's first [`CONNECTIONS_FLOOR`] connections.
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

/// Flag in `LimitKey::endpoint`: the value identifies a remote sender ([`remote_station`]), not a local endpoint. In
/// `Connection::endpoint` and keys of `ESTABLISHED`: connections that remote workloads opened to the endpoint.
pub const LIMIT_REMOTE: u32 = 1 << 31;
/// Flag in keys of `ESTABLISHED`: the value is a domain's local ID, not an endpoint's. ID 0 is the total of all
/// domains.
pub const ESTABLISHED_DOMAIN: u32 = 1 << 30;

/// Key of `AUDITS` that counts connections that could not move to `CONNECTIONS`, because it was full or their endpoint
/// or domain was at its quota.
pub const AUDIT_CONNECTIONS_FULL: MemberKey = MemberKey {
    set: u32::MAX,
    index: 0,
};
/// Key of `AUDITS` that counts VXLAN packets whose reserved bits are set and were ignored (RFC 7348 section 5).
pub const AUDIT_VXLAN_RESERVED: MemberKey = MemberKey {
    set: u32::MAX,
    index: 1,
};
