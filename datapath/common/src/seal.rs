//! The key of the flow cache's keyed checksum ([`Flow::seal`]), and a keyed hash of remote senders that shares it.

use core::mem::offset_of;

use crate::{Flow, FlowKey, LIMIT_REMOTE};

/// The 64-bit words of a flow's key and ingress interface, which the checksum covers.
pub const FLOW_NAME: usize = (size_of::<FlowKey>() + size_of::<u32>()) / size_of::<u64>();
/// The 64-bit words of a `Flow` before `told`, which the checksum covers.
pub const FLOW_SAID: usize = offset_of!(Flow, told) / size_of::<u64>();
/// The value of `SECRETS`: one secret multiplier for each word that the checksum covers.
pub type Factors = [u64; FLOW_NAME + FLOW_SAID + FLOW_ACTIONS + 1];
/// The 64-bit words of `Flow::actions`.
pub const FLOW_ACTIONS: usize = size_of::<crate::Actions>() / size_of::<u64>();

/// The `LimitKey::endpoint` of a sender on another host. Two senders collide with a probability of about 2^-30,
/// whatever addresses tenants choose, because the factors are secret.
#[must_use]
#[inline(always)]
pub fn remote_station(factors: &Factors, vni: u32, mac: [u8; 6]) -> u32 {
    let [a, b, c, d, e, f] = mac;
    let mac = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let sum = (u64::from(vni) | 1 << 32)
        .wrapping_mul(factors[0])
        .wrapping_add(mac.wrapping_mul(factors[1]));
    (sum >> 32) as u32 | LIMIT_REMOTE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slot;

    #[test]
    fn generation_slot_collisions_do_not_share_a_rate_limit() {
        let factors: Factors =
            core::array::from_fn(|index| 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(2 * index as u64 + 1));
        let macs = || {
            (0_u32..1 << 20).map(|number| {
                let [_, a, b, c] = number.to_be_bytes();
                [2, 0, 0, a, b, c]
            })
        };
        let first = [2, 0, 0, 0, 0, 1];
        let others = macs().filter(|mac| *mac != first && slot::station(7, *mac) == slot::station(7, first));
        let mut found = 0;
        for mac in others {
            found += 1;
            assert_ne!(remote_station(&factors, 7, mac), remote_station(&factors, 7, first));
            assert_eq!(remote_station(&factors, 7, mac) & LIMIT_REMOTE, LIMIT_REMOTE);
        }
        assert!(found > 2, "{found}");
        assert_ne!(remote_station(&factors, 7, first), remote_station(&factors, 8, first));
    }
}
