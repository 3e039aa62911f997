//! Long computations inside asynchronous tasks.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Lets the runtime move its other tasks to another thread.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
