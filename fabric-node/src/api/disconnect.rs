//! Lets a write request stop if its client has gone. Once it has begun to write, it runs to completion.

use tokio_util::sync::CancellationToken;

use super::types::error::ApiError;

tokio::task_local! {
    /// Cancelled when the client disconnects or the request times out.
    pub(super) static CLIENT_GONE: CancellationToken;
}

/// Runs a part of a request that may be abandoned. Outside a request, it simply runs.
pub(crate) async fn unless_client_leaves<T>(work: impl Future<Output = T>) -> Result<T, ApiError> {
    let gone = CLIENT_GONE.try_with(Clone::clone).unwrap_or_default();
    let result = gone.run_until_cancelled(work).await.filter(|_| !gone.is_cancelled());
    result.ok_or_else(|| ApiError::try_again("the client has disconnected"))
}

/// Cancelled when the server wants to close a request's connection, so that an endless response can end.
#[derive(Debug, Clone, Default)]
pub(crate) struct Closing(pub(crate) CancellationToken);
