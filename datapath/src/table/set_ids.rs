//! Allocates IDs for sets and routers, never one that is still installed.
//!
//! A packet that has read an ID therefore finds either the set that the ID referred to, or nothing.

/// Allocates IDs in ascending order, so that a released ID is not reused soon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SetIds {
    last: u32,
}

impl SetIds {
    /// Starts above the highest installed ID.
    pub(crate) fn above(highest: u32) -> Self {
        Self { last: highest }
    }

    /// Returns an unused ID other than zero and [`u32::MAX`], which is reserved for counters in `AUDITS`.
    pub(crate) fn allocate(&mut self, is_used: impl Fn(u32) -> bool) -> u32 {
        loop {
            self.last = match self.last {
                0..=0xffff_fffd => self.last + 1,
                _ => 1,
            };
            if !is_used(self.last) {
                return self.last;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_wrap_around_and_skip_used_ones() {
        let mut fresh = SetIds::above(u32::MAX - 2);
        let numbers = [(); 3].map(|()| fresh.allocate(|number| number == 2));
        assert_eq!(numbers, [u32::MAX - 1, 1, 3]);
    }
}
