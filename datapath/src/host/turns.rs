//! Lets the updates of several domains take turns at the datapath.

use std::borrow::BorrowMut;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::datapath::Datapath;

/// How long an update keeps the datapath before it queues again.
const TURN: Duration = Duration::from_millis(1);
/// How often an update checks whether a conflicting one has ended.
const CONFLICT_POLL: Duration = Duration::from_millis(5);

/// A datapath, or an exclusive reference to one.
pub(super) trait Access: BorrowMut<Datapath> + Send {}

impl<T: BorrowMut<Datapath> + Send> Access for T {}

/// One update's access to the datapath. The lock is fair.
pub(super) struct Turns<'a, D> {
    lock: &'a Mutex<D>,
    guard: Option<MutexGuard<'a, D>>,
    began: Instant,
}

impl<'a, D: Access> Turns<'a, D> {
    pub(super) fn new(lock: &'a Mutex<D>) -> Self {
        Self {
            lock,
            guard: None,
            began: Instant::now(),
        }
    }

    /// The datapath for the next unit of work. If the turn is used up, those who wait come first.
    pub(super) async fn next(&mut self) -> &mut Datapath {
        if self.began.elapsed() >= TURN {
            self.end();
        }
        self.current().await
    }

    /// The datapath, in the current turn if there is one.
    pub(super) async fn current(&mut self) -> &mut Datapath {
        let guard = match self.guard.take() {
            Some(guard) => guard,
            None => {
                let guard = self.lock.lock().await;
                self.began = Instant::now();
                guard
            }
        };
        D::borrow_mut(self.guard.insert(guard))
    }

    /// Leaves the datapath to the others until it is needed again.
    pub(super) fn end(&mut self) {
        if let Some(guard) = self.guard.take() {
            D::borrow(&guard).wake_if_needed();
        }
    }

    /// Gives a conflicting update time to proceed.
    pub(super) async fn pause(&mut self) {
        self.end();
        tokio::time::sleep(CONFLICT_POLL).await;
    }
}
