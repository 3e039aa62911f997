//! A queue that serves endpoints round-robin.

use std::collections::{HashMap, VecDeque};

/// The most items that one endpoint may have waiting.
pub(super) const DEPTH: usize = 512;

pub(super) struct FairQueue<T> {
    /// Never holds an empty queue.
    waiting: HashMap<u32, VecDeque<T>>,
    round_robin: VecDeque<u32>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            waiting: HashMap::new(),
            round_robin: VecDeque::new(),
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.round_robin.is_empty()
    }

    /// Returns the item if the endpoint's queue is full.
    pub(super) fn push(&mut self, endpoint: u32, item: T) -> Result<(), T> {
        let queue = self.waiting.entry(endpoint).or_default();
        match queue.len() {
            0 => self.round_robin.push_back(endpoint),
            DEPTH => return Err(item),
            _ => {}
        }
        queue.push_back(item);
        Ok(())
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let endpoint = self.round_robin.pop_front()?;
        let queue = self.waiting.get_mut(&endpoint)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.waiting.remove(&endpoint);
        } else {
            self.round_robin.push_back(endpoint);
        }
        item
    }
}
