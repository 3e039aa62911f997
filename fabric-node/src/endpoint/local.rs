//! What attaching endpoints and managing their addresses needs.

use std::sync::Arc;

use membership::service::Membership;

use crate::reconcile::programmed::Waiter;
use crate::reconcile::quarantine::Quarantine;
use crate::reconcile::views::Sight;
use crate::write_lock::Turns;

/// What attaching endpoints and managing their addresses needs.
#[derive(Debug)]
pub(crate) struct LocalEndpoints {
    pub(crate) membership: Membership,
    pub(crate) sight: Sight,
    pub(crate) waiter: Waiter,
    /// Held from checking a change until it is written.
    pub(crate) writes: Arc<Turns>,
    pub(crate) quarantine: Quarantine,
}
