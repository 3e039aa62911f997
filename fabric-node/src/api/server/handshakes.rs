//! Limits concurrent TLS handshakes, in total and per client.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of concurrent handshakes in total.
const TOTAL_MAX: usize = 128;
/// Maximum number of concurrent handshakes per client.
const PER_CLIENT_MAX: usize = 16;

/// The number of handshakes in progress, by client address.
#[derive(Debug, Default)]
pub(crate) struct Handshakes(Mutex<BTreeMap<IpAddr, usize>>);

/// Counts as one handshake in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct Handshake {
    handshakes: Arc<Handshakes>,
    client: IpAddr,
}

impl Handshakes {
    /// Registers a handshake, unless a limit is reached.
    pub(crate) fn try_start(self: &Arc<Self>, from: IpAddr) -> Option<Handshake> {
        let sender = client_key(from);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (total, mine) = (all.values().sum::<usize>(), all.get(&sender).copied().unwrap_or(0));
        if total >= TOTAL_MAX || mine >= PER_CLIENT_MAX {
            return None;
        }
        all.insert(sender, mine + 1);
        Some(Handshake {
            handshakes: self.clone(),
            client: sender,
        })
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        let mut all = self.handshakes.0.lock().unwrap_or_else(PoisonError::into_inner);
        match all.get_mut(&self.client) {
            Some(many) if *many > 1 => *many -= 1,
            _ => drop(all.remove(&self.client)),
        }
    }
}

/// The key for the per-client limit. An IPv6 client can use its whole /64 (RFC 4291 section 2.5.1).
fn client_key(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshakes_are_limited_per_client_and_in_total() {
        let open = Arc::new(Handshakes::default());
        let from = |last: u8| IpAddr::from([192, 0, 2, last]);
        let mut held: Vec<_> = (0..PER_CLIENT_MAX).filter_map(|_| open.try_start(from(1))).collect();
        assert_eq!(held.len(), PER_CLIENT_MAX);
        assert!(open.try_start(from(1)).is_none());
        assert!(open.try_start(from(2)).is_some(), "another client is accepted");
        held.pop();
        held.extend(open.try_start(from(1)));
        assert_eq!(held.len(), PER_CLIENT_MAX, "a released slot is reusable");
        for last in 2..=u8::MAX {
            held.extend(open.try_start(from(last)));
        }
        assert_eq!(held.len(), TOTAL_MAX);
        held.clear();
        assert!(open.0.lock().expect("lock is not poisoned").is_empty());
    }

    #[test]
    fn addresses_in_one_ipv6_subnet_count_as_one_client() {
        let of = |text: &str| client_key(text.parse().expect("an address"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    }
}
