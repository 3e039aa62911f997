//! A log of the keys of recently changed objects and facts, so that a reader can process only what changed.
//!
//! The log is bounded. A reader that has fallen too far behind gets `None`.

use std::collections::{BTreeSet, VecDeque};

use crate::record::Key;

/// The number of changed keys that the log retains.
const CAPACITY: usize = 16_384;

/// The log of recently changed keys for one domain, or for the cluster-wide data.
#[derive(Debug, Default)]
pub(crate) struct Changelog {
    /// The total number of changes logged so far, including those no longer retained.
    position: u64,
    /// The keys of the retained changes, oldest first.
    keys: VecDeque<Key>,
}

impl Changelog {
    /// The current position in the log: the total number of changes logged so far.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Appends changed keys to the log, discarding the oldest entries when it is full.
    pub(crate) fn record<'a>(&mut self, keys: impl Iterator<Item = &'a Key>) {
        for key in keys {
            if self.keys.len() == CAPACITY {
                self.keys.pop_front();
            }
            self.keys.push_back(key.clone());
            self.position += 1;
        }
    }

    /// The wanted keys logged after `position`. `None` if the log has discarded some of them, or has not reached that
    /// position.
    pub(crate) fn since(&self, position: u64, is_wanted: impl Fn(&Key) -> bool) -> Option<BTreeSet<Key>> {
        let ago = usize::try_from(self.position.checked_sub(position)?).ok()?;
        let known = self.keys.len().checked_sub(ago)?;
        Some(self.keys.range(known..).filter(|key| is_wanted(key)).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changelog_returns_changed_keys_until_it_discards_them() {
        let key = |n: usize| Key::new("Endpoint", &format!("e{n}"));
        let mut touched = Changelog::default();
        assert_eq!(touched.since(0, |_| true), Some(BTreeSet::new()));
        touched.record([key(1), key(2), key(1)].iter());
        assert_eq!(touched.position(), 3);
        assert_eq!(touched.since(0, |_| true), Some([key(1), key(2)].into()));
        assert_eq!(touched.since(2, |_| true), Some([key(1)].into()));
        assert_eq!(touched.since(3, |_| true), Some(BTreeSet::new()));
        assert_eq!(touched.since(4, |_| true), None, "the position is in the future");
        let many: Vec<Key> = (0..CAPACITY).map(key).collect();
        touched.record(many.iter());
        assert_eq!(touched.since(2, |_| true), None, "one change was discarded");
        assert_eq!(touched.since(3, |_| true).map(|keys| keys.len()), Some(CAPACITY));
        assert_eq!(touched.keys.len(), CAPACITY);
    }
}
