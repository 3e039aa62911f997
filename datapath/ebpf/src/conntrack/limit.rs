//! How much of a thing an endpoint may cause: token buckets.

use datapath_common::{
    Bucket, CPU_SLOTS, CpuTokens, LIMIT_BROADCAST, LIMIT_DNS, LIMIT_EVENTS, LIMIT_FLOWS, LIMIT_FRAGMENTS, LIMIT_HEALTH,
    LIMIT_HELD, LIMIT_LEARN, LIMIT_POLICY, LIMIT_PORTS, LIMIT_PUNT, LIMIT_REJECT, LIMIT_RELATED, LIMIT_SEARCH,
    LIMIT_SLOW, LIMIT_SLOW_USER, LIMIT_STEP_STATE, LimitKey, RATE_BROADCAST, RATE_CONNECTIONS, RATE_DNS, RATE_FLOWS,
    RATE_FRAGMENTS, RATE_ICMP, RATE_POLICY, RATE_PUNT, RATE_RELATED, RATE_SLOW, Rate,
};

use crate::base::maps::{LIMITS, TOKENS};
use crate::base::sizing;

/// A token, in thousandths.
const TOKEN: u64 = 1000;
/// The tokens that a CPU takes at once from a bucket that is more than half full.
const BATCH: u64 = 16;
/// Nanoseconds for which the slow path counts as contended after a second endpoint has used it.
const CONTENTION: u64 = 250_000_000;

/// Takes a token of a `LIMIT_*`. CPUs that take at once may give out a few more.
#[inline(always)]
pub fn take(endpoint: u32, kind: u32, now: u64) -> bool {
    take_many(endpoint, kind, 1, now, 0)
}

/// Takes a token of a kind that each connection needs. Its rate grows with the host.
#[inline(always)]
pub fn take_scaled(endpoint: u32, kind: u32, now: u64) -> bool {
    take_cpu_token(endpoint, kind, now) != 0
}

/// A global function, so that the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn take_cpu_token(endpoint: u32, kind: u32, now: u64) -> u64 {
    let Some(slots) = TOKENS.get_ptr_mut(0) else { return 1 };
    // SAFETY: this CPU's value.
    let slot = unsafe { &mut (*slots)[endpoint.wrapping_mul(23).wrapping_add(kind) as usize % CPU_SLOTS] };
    if slot.key.endpoint != endpoint || slot.key.kind != kind || slot.left == 0 {
        slot.key = LimitKey { endpoint, kind };
        slot.left = take_batch(slot, now);
        if kind == LIMIT_SLOW && is_only_user(endpoint, now) {
            slot.left = BATCH;
        }
    }
    let left = slot.left;
    slot.left = left.saturating_sub(1);
    left
}

/// Returns how many tokens it took. A larger host pays less for each, which raises both the rate and the burst.
#[inline(always)]
fn take_batch(slot: &CpuTokens, now: u64) -> u64 {
    let ((fill, burst), scale) = match slot.key.kind {
        LIMIT_SLOW => (bucket(RATE_SLOW), sizing::cpus()),
        LIMIT_FLOWS => (bucket(RATE_FLOWS), sizing::cache_scale()),
        _ => (bucket(RATE_CONNECTIONS), sizing::state_scale()),
    };
    let cost = (TOKEN / u64::from(scale.max(1))).max(1);
    let Some(bucket) = LIMITS.get_ptr_mut(&slot.key) else {
        let _ = LIMITS.insert(
            &slot.key,
            Bucket {
                tokens: burst - cost,
                filled: now,
            },
            0,
        );
        return 1;
    };
    // SAFETY: as in `take_many`.
    let bucket = unsafe { &mut *bucket };
    let tokens = held(bucket, fill, burst, now);
    if tokens < cost {
        return 0;
    }
    let count = if tokens > burst / 2 { BATCH } else { 1 };
    *bucket = Bucket {
        tokens: tokens - count * cost,
        filled: now,
    };
    count
}

/// Records a use of the slow path, and returns whether no other endpoint competes for it.
#[inline(always)]
fn is_only_user(endpoint: u32, now: u64) -> bool {
    static KEY: LimitKey = LimitKey {
        endpoint: 0,
        kind: LIMIT_SLOW_USER,
    };
    let Some(user) = LIMITS.get_ptr_mut(&KEY) else {
        return LIMITS
            .insert(
                &KEY,
                Bucket {
                    tokens: endpoint.into(),
                    filled: 0,
                },
                0,
            )
            .is_ok();
    };
    // SAFETY: as in `take_many`.
    let user = unsafe { &mut *user };
    if user.tokens != u64::from(endpoint) {
        *user = Bucket {
            tokens: endpoint.into(),
            filled: user.filled.max(now),
        };
    }
    now.saturating_sub(user.filled) > CONTENTION
}

/// Takes so many tokens, or none. `second` replaces the kind's rate unless it is 0.
#[inline(never)]
pub fn take_many(endpoint: u32, kind: u32, count: u32, now: u64, second: u64) -> bool {
    let (fill, burst) = match second {
        0 => rate(kind),
        _ => bucket(Rate {
            second,
            burst: 2 * second,
        }),
    };
    let cost = u64::from(count) * TOKEN;
    let key = LimitKey { endpoint, kind };
    let Some(bucket) = LIMITS.get_ptr_mut(key) else {
        if burst < cost {
            return false;
        }
        let bucket = Bucket {
            tokens: burst - cost,
            filled: now,
        };
        // Where it fails, nothing is limited: there is no memory to say so.
        let _ = LIMITS.insert(key, bucket, 0);
        return true;
    };
    // SAFETY: a value may change while it is read or written, or be another's bucket by now, which then is this full; each
    // field is valid by itself.
    let bucket = unsafe { &mut *bucket };
    let tokens = held(bucket, fill, burst, now);
    if tokens < cost {
        return false;
    }
    bucket.filled = now;
    bucket.tokens = tokens - cost;
    true
}

/// What is in a bucket by now.
#[inline(always)]
fn held(bucket: &Bucket, fill: u64, burst: u64, now: u64) -> u64 {
    let since = now.saturating_sub(bucket.filled);
    bucket.tokens.saturating_add(since / fill.max(1)).min(burst)
}

/// Of a `LIMIT_*`, as [`bucket`] has it.
#[inline(always)]
fn rate(kind: u32) -> (u64, u64) {
    match kind {
        LIMIT_BROADCAST => bucket(RATE_BROADCAST),
        LIMIT_PORTS | LIMIT_HELD | LIMIT_SEARCH => bucket(RATE_SLOW),
        LIMIT_DNS | LIMIT_HEALTH => bucket(RATE_DNS),
        LIMIT_PUNT | LIMIT_LEARN | LIMIT_REJECT => bucket(RATE_PUNT),
        LIMIT_POLICY => bucket(RATE_POLICY),
        LIMIT_EVENTS => bucket(RATE_CONNECTIONS),
        LIMIT_RELATED | LIMIT_STEP_STATE => bucket(RATE_RELATED),
        LIMIT_FRAGMENTS => bucket(RATE_FRAGMENTS),
        _ => bucket(RATE_ICMP),
    }
}

/// Nanoseconds in which a thousandth of a token comes back, and a full bucket.
const fn bucket(rate: Rate) -> (u64, u64) {
    (1_000_000_000 / rate.second / TOKEN, rate.burst * TOKEN)
}
