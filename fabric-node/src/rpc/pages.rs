//! Splits the state of a migrating endpoint into pages, and reads the maps only once for all of them.

use std::any::Any;
use std::sync::Mutex;
use std::time::Duration;
use std::vec::IntoIter;

use tokio::time::Instant;

use super::transfer::Transferable;
use super::wire::Request;
use crate::locks::lock;

/// How long the rest of an export is kept for its next request.
const LIFETIME: Duration = Duration::from_secs(30);

/// The exports that other nodes are fetching.
#[derive(Debug, Default)]
pub(crate) struct Exports(Mutex<Vec<Unsent>>);

#[derive(Debug)]
struct Unsent {
    /// The request that will ask for the entries.
    next: Request,
    /// An [`IntoIter`] of the entries.
    entries: Box<dyn Any + Send>,
    since: Instant,
}

impl Exports {
    /// The page that follows `after`. If that entry ends no known page, as after a restart, the transfer starts over.
    pub(super) async fn page<T: Transferable, E>(
        &self,
        filter: T::Filter,
        after: Option<T>,
        export: impl Future<Output = Result<Vec<T>, E>>,
    ) -> Result<Vec<T>, E> {
        let request = T::request(filter.clone(), after);
        lock(&self.0).retain(|unsent| unsent.since.elapsed() < LIFETIME);
        let kept = lock(&self.0).extract_if(.., |unsent| unsent.next == request).next();
        let mut entries: Box<IntoIter<T>> = match kept.and_then(|unsent| unsent.entries.downcast().ok()) {
            Some(entries) => entries,
            None => export.await?.into_iter().into(),
        };
        let page = Vec::from_iter(entries.by_ref().take(T::PAGE));
        if page.len() == T::PAGE {
            let next = T::request(filter, page.last().copied());
            lock(&self.0).push(Unsent {
                next,
                entries,
                since: Instant::now(),
            });
        }
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use overlay::forwarding::edge::ClosedConnection;

    use super::*;

    fn entries(addresses: u8, count: usize) -> Vec<ClosedConnection> {
        let entry = |ports| ClosedConnection {
            age: 0,
            addresses: addresses.into(),
            ports,
            sequence: 0,
            timestamp: 0,
        };
        (0..).map(entry).take(count).collect()
    }

    #[tokio::test]
    async fn concurrent_transfers_are_complete_and_export_once_each() {
        let all = [
            entries(1, 2 * ClosedConnection::PAGE),
            entries(2, 2 * ClosedConnection::PAGE + 1),
        ];
        let (exports, mut received, mut count) = (Exports::default(), [Vec::new(), Vec::new()], 0);
        for turn in [0, 1].repeat(3) {
            let export = async {
                count += 1;
                Ok::<_, ()>(all[turn].clone())
            };
            let page = exports.page(Vec::new(), received[turn].last().copied(), export).await;
            received[turn].extend(page.unwrap());
        }
        assert!(received == all && count == 2 && lock(&exports.0).is_empty());
    }

    #[tokio::test]
    async fn a_forgotten_transfer_starts_over() {
        let (exports, all) = (Exports::default(), entries(1, 3));
        let page = exports
            .page(Vec::new(), Some(all[1]), async { Ok::<_, ()>(all.clone()) })
            .await;
        assert_eq!(page, Ok(all));
    }
}
