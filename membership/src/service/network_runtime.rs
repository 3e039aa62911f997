//! The thread that runs the mesh and gossip. It takes no lock on the replica and verifies no record, so bulk work
//! cannot make a node look dead.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, EnterGuard, Runtime};
use tokio::time::sleep;

use super::shared::state::State;
use crate::counter::Counter;
use crate::sync::TICK;
use crate::task::cancel_on_failure;
use crate::timer::interval;
use crate::wallclock;

/// How long the thread outlives its peer, so that the connections close gracefully.
const LINGER: Duration = Duration::from_secs(10);

/// Stops the thread on drop. The runtime is `None` only during the drop.
pub(super) struct NetworkRuntime(Option<Runtime>);

impl NetworkRuntime {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("fabric-mesh").enable_all();
        Ok(Self(Some(builder.build()?)))
    }

    /// Tasks that are spawned while the guard exists run on this thread.
    pub(super) fn enter(&self) -> Option<EnterGuard<'_>> {
        self.0.as_ref().map(Runtime::enter)
    }

    /// Keeps the thread until the peer stops. Spawn this on the peer's main runtime, so that the two end together.
    pub(super) async fn run(self, state: Arc<State>) {
        let stop = state.stop.clone();
        if let Some(runtime) = &self.0 {
            runtime.spawn(cancel_on_failure(stop.clone(), watch_timers(state)));
        }
        stop.cancelled().await;
        sleep(LINGER).await;
    }
}

impl Drop for NetworkRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Notices when this thread is paused or short of CPU, which makes the failure detector unreliable.
async fn watch_timers(state: Arc<State>) {
    let mut ticks = interval(TICK);
    while state.stop.run_until_cancelled(ticks.tick()).await.is_some() {
        if state.health().tick(wallclock::monotonic()) {
            state.counters.add(Counter::TicksLate);
        }
    }
}
