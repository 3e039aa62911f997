//! Copies a streamed response.

use std::io::Write;
use std::time::Duration;

use fabric_client::Chunks;

use crate::error::Problem;

/// `pause` is the longest allowed gap between chunks.
pub(super) async fn copy(mut response: Chunks, pause: Duration, into: &mut impl Write) -> Result<(), Problem> {
    while let Some(chunk) = response.next(pause).await? {
        into.write_all(&chunk).map_err(Problem::Written)?;
    }
    Ok(())
}
