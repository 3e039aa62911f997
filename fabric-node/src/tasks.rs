//! Supervises the tasks that must run as long as the daemon does.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Tasks that stop together. One that returns or panics before that has failed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    stop: CancellationToken,
    running: TaskTracker,
    /// The name of the first task that failed.
    failed: watch::Sender<Option<&'static str>>,
}

/// Reports the end of the task that owns it.
struct Guard {
    name: &'static str,
    tasks: Tasks,
}

impl Tasks {
    /// Spawns a task that [`Self::stop`] cancels.
    pub(crate) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_graceful(name, |stop| async move {
            stop.run_until_cancelled(task).await;
        });
    }

    /// Spawns a task that returns by itself once its token is cancelled.
    pub(crate) fn spawn_graceful<F>(&self, name: &'static str, task: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let guard = self.guard(name);
        let task = Box::pin(task(self.stop.clone()));
        self.running.spawn(async move {
            let _guard = guard;
            task.await;
        });
    }

    /// Like [`Self::spawn_graceful`], for work that blocks.
    pub(crate) fn spawn_thread(&self, name: &'static str, task: impl FnOnce(&CancellationToken) + Send + 'static) {
        let guard = self.guard(name);
        std::thread::spawn(move || {
            task(&guard.tasks.stop);
            drop(guard);
        });
    }

    /// Waits until a task has failed, and returns its name.
    pub(crate) async fn failed(&self) -> &'static str {
        let mut failed = self.failed.subscribe();
        let name = failed.wait_for(Option::is_some).await;
        name.ok().and_then(|name| *name).unwrap_or_default()
    }

    /// Stops the tasks, and waits until they have ended.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.running.close();
        self.running.wait().await;
    }

    fn guard(&self, name: &'static str) -> Guard {
        let tasks = self.clone();
        Guard { name, tasks }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if !self.tasks.stop.is_cancelled() {
            self.tasks
                .failed
                .send_modify(|first| *first = first.or(Some(self.name)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_task_or_thread_that_ends_early_is_reported() {
        let spawners: [fn(&Tasks); 3] = [
            |tasks| tasks.spawn("faulty", async {}),
            |tasks| tasks.spawn("faulty", async { panic!("on purpose") }),
            |tasks| tasks.spawn_thread("faulty", |_| panic!("on purpose")),
        ];
        for spawn in spawners {
            let tasks = Tasks::default();
            tasks.spawn("healthy", std::future::pending());
            spawn(&tasks);
            assert_eq!(timeout(Duration::from_secs(60), tasks.failed()).await, Ok("faulty"));
        }
    }

    #[tokio::test]
    async fn stopping_is_no_failure() {
        let tasks = Tasks::default();
        tasks.spawn_graceful("healthy", CancellationToken::cancelled_owned);
        tasks.stop().await;
        assert_eq!(tasks.failed().now_or_never(), None);
    }
}
