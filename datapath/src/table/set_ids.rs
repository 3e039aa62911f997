//! Allocates IDs for sets and routers.
//!
//! An installed ID is never used for another set. A packet that has read an ID therefore finds either the set that the
//! ID referred to, or nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Allocates IDs in ascending order, so that a released ID is not reused soon. Clones share the counter.
#[derive(Debug, Clone)]
pub(crate) struct SetIds {
    last: Arc<AtomicU32>,
    /// What this clone has allocated. Once the counter has wrapped around, these may be installed already.
    pub(crate) allocated: Vec<u32>,
}

impl SetIds {
    /// Starts above the highest installed ID.
    pub(crate) fn above(highest: u32) -> Self {
        Self {
            last: Arc::new(highest.into()),
            allocated: Vec::new(),
        }
    }

    /// Returns an ID other than zero and [`u32::MAX`], which is reserved for counters in `AUDITS`.
    pub(crate) fn allocate(&mut self) -> u32 {
        loop {
            if let last @ ..=0xffff_fffd = self.last.fetch_add(1, Ordering::Relaxed) {
                self.allocated.push(last + 1);
                return last + 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_a_counter_that_wraps_around() {
        let ids = SetIds::above(u32::MAX - 2);
        assert_eq!([(); 3].map(|()| ids.clone().allocate()), [u32::MAX - 1, 1, 2]);
    }
}
