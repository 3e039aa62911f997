//! Supervision of long-running tasks.

use tokio_util::sync::CancellationToken;

/// Runs `task`, and cancels `token` if it panics or is aborted.
pub(crate) async fn cancel_on_failure(token: CancellationToken, task: impl Future<Output = ()>) {
    let guard = token.drop_guard();
    task.await;
    guard.disarm();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_failed_task_cancels_the_token() {
        for panics in [false, true] {
            let token = CancellationToken::new();
            let task = tokio::spawn(cancel_on_failure(token.clone(), async move { assert!(!panics) }));
            assert_eq!((task.await.is_err(), token.is_cancelled()), (panics, panics));
        }
    }
}
