//! Divides the daemon's limited resources among domains or users, so that none can use one up.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Semaphore;

/// A pool of permits. A holder gets another one only while it holds fewer than are free.
#[derive(Debug)]
pub(crate) struct Shares<K> {
    capacity: usize,
    held: Arc<Mutex<BTreeMap<K, usize>>>,
}

/// A permit of [`Shares`], released on drop.
#[derive(Debug)]
pub(crate) struct Share<K: Ord> {
    holder: K,
    held: Arc<Mutex<BTreeMap<K, usize>>>,
}

impl<K: Ord + Clone> Shares<K> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            held: Arc::default(),
        }
    }

    pub(crate) fn try_acquire(&self, holder: &K) -> Option<Share<K>> {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let free = self.capacity - held.values().sum::<usize>();
        (held.get(holder).copied().unwrap_or(0) < free).then(|| {
            *held.entry(holder.clone()).or_default() += 1;
            Share {
                holder: holder.clone(),
                held: self.held.clone(),
            }
        })
    }
}

impl<K: Ord> Drop for Share<K> {
    fn drop(&mut self) {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        match held.get_mut(&self.holder) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(held.remove(&self.holder)),
        }
    }
}

/// One semaphore for each holder.
#[derive(Debug)]
pub(crate) struct Semaphores<K> {
    permits: usize,
    in_use: Mutex<BTreeMap<K, Arc<Semaphore>>>,
}

impl<K: Ord + Clone> Semaphores<K> {
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits,
            in_use: Mutex::default(),
        }
    }

    pub(crate) fn of(&self, holder: &K) -> Arc<Semaphore> {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        in_use.retain(|_, it| Arc::strong_count(it) > 1);
        in_use
            .entry(holder.clone())
            .or_insert_with(|| Semaphore::new(self.permits).into())
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_holder_leaves_half_to_the_others() {
        let shares = Shares::new(16);
        let take_all = |holder| Vec::from_iter(std::iter::from_fn(|| shares.try_acquire(&holder)));
        let held = [1, 2, 3].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [8, 4, 2]);
        drop(held);
        assert_eq!(take_all(3).len(), 8);
    }
}
