//! Limits the concurrent connections of each member.
//!
//! A member needs one connection, and briefly two while it replaces one. Each costs memory, and without a limit a
//! member could open them as fast as it can sign handshakes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::id::NodeId;

/// Maximum concurrent connections per member.
const CONNECTIONS_PER_MEMBER_MAX: usize = 4;

/// Counts the admitted connections of each member.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionLimiter(Arc<Mutex<BTreeMap<NodeId, usize>>>);

impl ConnectionLimiter {
    /// Acquires a permit for one more connection from `peer`, or returns `None` at the limit.
    pub(crate) fn try_acquire(&self, peer: NodeId) -> Option<ConnectionPermit> {
        let mut taken = self.lock();
        let of_peer = taken.entry(peer).or_default();
        if *of_peer >= CONNECTIONS_PER_MEMBER_MAX {
            return None;
        }
        *of_peer += 1;
        drop(taken);
        Some(ConnectionPermit {
            limiter: self.clone(),
            peer,
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A permit for one connection, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limiter: ConnectionLimiter,
    peer: NodeId,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.limiter.lock();
        if let Some(of_peer) = taken.get_mut(&self.peer) {
            *of_peer -= 1;
            if *of_peer == 0 {
                taken.remove(&self.peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_per_member_and_permits_are_released() {
        let (one, two) = (NodeId::of_key(&[1; 32]), NodeId::of_key(&[2; 32]));
        let places = ConnectionLimiter::default();
        let mut held: Vec<_> = (0..10).filter_map(|_| places.try_acquire(one)).collect();
        assert_eq!(held.len(), CONNECTIONS_PER_MEMBER_MAX);
        assert!(places.try_acquire(two).is_some(), "other members are unaffected");
        held.pop();
        held.extend(places.try_acquire(one));
        assert_eq!(
            (held.len(), places.try_acquire(one).is_none()),
            (CONNECTIONS_PER_MEMBER_MAX, true)
        );
        held.clear();
        assert!(places.lock().is_empty());
    }
}
