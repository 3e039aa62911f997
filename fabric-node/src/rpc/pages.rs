//! Splits the state of a migrating endpoint into pages, and reads the maps only once for all of them.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use ipnet::IpNet;
use membership::id::Label;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::TrackedTranslation;

use super::wire::{CONNECTIONS_PAGE, STEP_FLOWS_PAGE, TRANSLATIONS_PAGE};

/// The number of concurrent transfers, as when a host is evacuated, that need only one export each.
const TRANSFERS_MAX: usize = 16;

/// The exports that other nodes are fetching.
#[derive(Debug, Default)]
pub(crate) struct Exports {
    pub(super) connections: Pager<TrackedConnection, CONNECTIONS_PAGE>,
    pub(super) translations: Pager<TrackedTranslation, TRANSLATIONS_PAGE>,
    pub(super) step_flows: Pager<TrackedStep, STEP_FLOWS_PAGE>,
}

/// Identifies a page.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PageRequest<T> {
    pub(super) domain: Label,
    pub(super) prefixes: Vec<IpNet>,
    /// The last entry of the previous page.
    pub(super) after: Option<T>,
}

/// Keeps the unsent entries of the latest exports, each with the request that will ask for them. Any other request
/// causes a new export.
#[derive(Debug)]
pub(super) struct Pager<T, const SIZE: usize>(Mutex<VecDeque<(PageRequest<T>, Vec<T>)>>);

impl<T, const SIZE: usize> Default for Pager<T, SIZE> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Copy + PartialEq, const SIZE: usize> Pager<T, SIZE> {
    /// The entries that follow `request.after` in the order of `key`. Only a full page is sorted.
    pub(super) async fn page<K: Ord, E, Export: Future<Output = Result<Vec<T>, E>>>(
        &self,
        request: PageRequest<T>,
        key: fn(&T) -> K,
        export: impl FnOnce(Label, Vec<IpNet>) -> Export,
    ) -> Result<Vec<T>, E> {
        let unsent = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = {
            let mut unsent = unsent();
            let position = unsent.iter().position(|(next, _)| *next == request);
            position.and_then(|position| unsent.remove(position))
        };
        let mut entries = match kept {
            Some((_, entries)) => entries,
            None => export(request.domain.clone(), request.prefixes.clone()).await?,
        };
        entries.retain(|it| Some(key(it)) > request.after.as_ref().map(key));
        if entries.len() >= SIZE {
            entries.sort_unstable_by_key(key);
            let rest = entries.split_off(SIZE);
            let after = entries.last().copied();
            let mut unsent = unsent();
            unsent.push_front((PageRequest { after, ..request }, rest));
            unsent.truncate(TRANSFERS_MAX);
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    async fn next_page(pager: &Pager<u32, 3>, domain: &str, received: &mut Vec<u32>, exports: &Cell<u32>) {
        let request = PageRequest {
            domain: domain.parse().unwrap(),
            prefixes: Vec::new(),
            after: received.last().copied(),
        };
        let export = |domain: Label, _| async move {
            exports.set(exports.get() + 1);
            let last = if domain.as_str() == "red" { 60 } else { 70 };
            Ok::<_, ()>(vec![last, 4, 1, 5, 3, 2])
        };
        received.extend(pager.page(request, |it| *it, export).await.unwrap());
    }

    #[tokio::test]
    async fn a_transfer_exports_once() {
        let (pager, exports, mut received) = Default::default();
        for _ in 0..3 {
            next_page(&pager, "red", &mut received, &exports).await;
        }
        assert_eq!((received, exports.get()), (vec![1, 2, 3, 4, 5, 60], 1));
    }

    #[tokio::test]
    async fn concurrent_transfers_export_once_each() {
        let (pager, exports, mut red, mut blue) = Default::default();
        for _ in 0..3 {
            next_page(&pager, "red", &mut red, &exports).await;
            next_page(&pager, "blue", &mut blue, &exports).await;
        }
        assert_eq!((red, blue), (vec![1, 2, 3, 4, 5, 60], vec![1, 2, 3, 4, 5, 70]));
        assert_eq!(exports.get(), 2);
    }
}
