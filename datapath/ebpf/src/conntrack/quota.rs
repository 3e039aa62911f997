//! An endpoint's share of the connections: who opens many only crowds his own. Nobody is refused.
//!
//! Connections that begin faster than `LIMIT_CONNECTIONS` allows stand in `CROWDED`, where they push out each other, and
//! their packets are decided one by one. Those that both ends took part in leave it, up to a quarter of the table that an
//! endpoint of this host opened, as many that others opened to it, and no more of a domain than the map has room for
//! besides a reserve: whoever holds many leaves as much again to all others, and the reserve to domains that have few.
//! What is gone unseen, user space sets right when it sweeps. One that is closed goes to `CROWDED` without a token: who
//! closes it did not open it, and there as many as may be opened and closed in a second leave those alone that others
//! open.

use datapath_common::{
    COUNTER_BATCH, Capacity, ESTABLISHED_DOMAIN, FLOW_TUNNEL, LIMIT_CONNECTIONS, LIMIT_FLOWS, LIMIT_REMOTE,
};

use super::counter::{approximate, change_count, exact_count};
use super::{limit, seal};
use crate::base::sizing;
use crate::base::walk::Walk;

/// Whom what a packet causes counts for in `LIMITS`: its sender, another host's by his station.
#[inline(always)]
pub fn sender(walk: &Walk) -> u32 {
    if walk.key.ingress & FLOW_TUNNEL != 0 {
        seal::remote(walk.source_vni, walk.source_mac)
    } else {
        walk.owner.endpoint
    }
}

/// Whether the packet's sender may have one more connection among all others'.
#[inline(always)]
pub fn fair(walk: &Walk) -> bool {
    limit::take_scaled(sender(walk), LIMIT_CONNECTIONS, walk.nanoseconds)
}

/// Whether one more decision about the packet's sender may be remembered among all others'.
#[inline(always)]
pub fn remembers(walk: &Walk) -> bool {
    limit::take_scaled(sender(walk), LIMIT_FLOWS, walk.nanoseconds)
}

/// Whom the packet's connection counts for among those that stay: the endpoint of this host that opened it, or, with
/// `LIMIT_REMOTE`, the one to which another host's workload did. `here`: the packet goes to a workload of this host.
#[inline(always)]
pub fn opener(walk: &Walk, tunnel: bool, reply: bool, here: bool) -> u32 {
    match (reply, tunnel, here) {
        (false, false, _) => walk.owner.endpoint,
        (false, true, _) => walk.flow.endpoint | LIMIT_REMOTE,
        (true, _, true) => walk.flow.endpoint,
        (true, _, false) => walk.owner.endpoint | LIMIT_REMOTE,
    }
}

/// Whether the endpoint and the domain are below this fraction of their quotas.
#[inline(never)]
pub fn has_room(walk: &Walk, counts_for: u32, fraction: u64) -> bool {
    let capacity = Capacity(sizing::connections());
    let total = approximate(ESTABLISHED_DOMAIN);
    let free = u64::from(capacity.0).saturating_sub(total);
    // Finished UDP exchanges must not use up the quota that an admin has set.
    let is_limited = fraction > 1 && walk.quota != 0;
    // The host's total is an upper bound of the other two counts, so they are read only if it is large.
    !is_limited
        && (total * fraction < capacity.per_endpoint() && capacity.admits(total * fraction, free)
            || approximate(counts_for) * fraction < capacity.per_endpoint()
                && capacity.admits(approximate(ESTABLISHED_DOMAIN | walk.tuple.domain) * fraction, free))
}

/// Whether the domain has reached the quota that an admin has set.
#[inline(never)]
pub fn is_exhausted(walk: &Walk) -> bool {
    let (key, quota) = (ESTABLISHED_DOMAIN | walk.owner.domain, u64::from(walk.quota));
    let error = u64::from(sizing::cpus()) * COUNTER_BATCH as u64;
    quota != 0 && approximate(key) + error + 1 >= quota && exact_count(key) + 1 >= quota
}

/// One more.
#[inline(always)]
pub fn enter(domain: u32, counts_for: u32) {
    count(domain, counts_for, 1);
}

/// One less.
#[inline(always)]
pub fn leave(domain: u32, counts_for: u32) {
    count(domain, counts_for, -1);
}

#[inline(always)]
fn count(domain: u32, counts_for: u32, change: i32) {
    change_count(counts_for, change);
    change_count(ESTABLISHED_DOMAIN | domain, change);
    change_count(ESTABLISHED_DOMAIN, change);
}
