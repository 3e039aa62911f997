//! What reading and writing objects needs.

use std::sync::Arc;

use membership::service::Membership;

use crate::reconcile::programmed::Waiter;
use crate::reconcile::views::Sight;
use crate::write_lock::Turns;

/// What reading and writing objects needs.
#[derive(Debug)]
pub(crate) struct ObjectStore {
    pub(crate) membership: Membership,
    pub(crate) sight: Sight,
    pub(crate) waiter: Waiter,
    /// Held from checking a change until it is written.
    pub(crate) writes: Arc<Turns>,
}
