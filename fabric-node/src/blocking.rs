//! Long computations inside asynchronous tasks.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// How long an idle thread stays. Tokio wakes idle threads in turn, so with its default of 10 s, a few calls per second
/// keep all threads of the largest burst alive. Each of them holds several MiB of the allocator's pages until it ends.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(200);

/// Builds the daemon's runtime.
pub fn runtime() -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .enable_all()
        .build()
}

/// Lets the runtime move its other tasks to another thread.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Like [`blocking`], for a future that computes between its awaits.
pub(crate) async fn blocking_future<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| blocking(|| work.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use std::cell::OnceCell;
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn threads_of_a_burst_end_although_calls_continue() {
        const BURST: usize = 64;
        thread_local!(static HELD: OnceCell<Arc<Barrier>> = const { OnceCell::new() });
        let (runtime, barrier) = (runtime().unwrap(), Arc::new(Barrier::new(BURST)));
        let burst = Vec::from_iter((0..BURST).map(|_| {
            let barrier = barrier.clone();
            runtime.spawn_blocking(move || HELD.with(|held| held.get_or_init(|| barrier).wait()))
        }));
        runtime.block_on(async {
            futures::future::try_join_all(burst).await.unwrap();
            let mut calls = tokio::time::interval(Duration::from_millis(25));
            let deadline = calls.tick().await + Duration::from_secs(8);
            while Arc::strong_count(&barrier) > BURST / 4 {
                let alive = Arc::strong_count(&barrier) - 1;
                assert!(calls.tick().await < deadline, "{alive} threads are left");
                tokio::task::spawn_blocking(|| ()).await.unwrap();
            }
        });
    }
}
