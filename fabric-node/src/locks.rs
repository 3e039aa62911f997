//! State that tasks share: one value, or one for each key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Locks a mutex whose data is valid even after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A value with many readers. Clones share it.
#[derive(Debug, Default)]
pub(crate) struct Shared<T>(Arc<RwLock<T>>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Shared<T> {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A value for each key, which lasts at least as long as it is in use.
#[derive(Debug)]
pub(crate) struct PerKey<K, V>(Mutex<BTreeMap<K, Arc<V>>>);

impl<K, V> Default for PerKey<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Default> PerKey<K, V> {
    pub(crate) fn of(&self, key: K) -> Arc<V> {
        let mut values = lock(&self.0);
        // Dropping the unused values only now and then keeps an apply of many domains linear.
        if values.len().is_power_of_two() {
            values.retain(|_, value| Arc::strong_count(value) > 1);
        }
        values.entry(key).or_default().clone()
    }
}
