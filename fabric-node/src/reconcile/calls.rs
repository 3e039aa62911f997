//! Handles RPCs from other nodes.

use std::time::Duration;

use datapath::Datapath;
use tokio::time::Instant;

use super::gateways;
use super::programmed::Waiter;
use super::wire::{CONNECTIONS_PAGE, Request, Response, STEP_FLOWS_PAGE, TRANSLATIONS_PAGE};
use crate::api::types::error::ApiError;

/// Upper bound on the timeout that a caller may request.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl Waiter {
    pub(crate) async fn answer(&self, request: Request) -> Result<Response, ApiError> {
        let reconcile = &self.reconcile;
        Ok(match request {
            Request::AwaitProgrammed { marks, millis } => {
                let deadline = Instant::now() + Duration::from_millis(millis.into()).min(WAIT_MAX);
                if self.here(&marks, deadline).await {
                    Response::Programmed
                } else {
                    Response::NotYet
                }
            }
            Request::Connections {
                domain,
                prefixes,
                after,
            } => {
                let all = reconcile
                    .with_datapath(move |it| it.export_connections(&domain, &prefixes))
                    .await?;
                Response::Connections(page(all, after, CONNECTIONS_PAGE, |it| it.tuple))
            }
            Request::Translations {
                domain,
                prefixes,
                after,
            } => {
                let all = reconcile
                    .with_datapath(move |it| it.export_translations(&domain, &prefixes))
                    .await?;
                Response::Translations(page(all, after, TRANSLATIONS_PAGE, |it| it.original))
            }
            Request::StepFlows {
                domain,
                prefixes,
                after,
            } => {
                let all = reconcile
                    .with_datapath(move |it| it.export_steps(&domain, &prefixes))
                    .await?;
                Response::StepFlows(page(all, after.map(|it| *it), STEP_FLOWS_PAGE, |it| it.key))
            }
            Request::Closed(blocks) => {
                let mut closed = reconcile.with_datapath(move |it| it.export_closed(&blocks)).await?;
                closed.truncate(2 * CONNECTIONS_PAGE);
                Response::Closed(closed)
            }
            Request::Observe(_) => return Err(ApiError::try_again("the node is starting")),
            Request::Gateways => Response::Gateways(gateways::reports(&reconcile.directory)),
            Request::Drain(drained) => {
                gateways::set_drained(&self.membership, drained).await?;
                Response::Gateways(gateways::reports(&reconcile.directory))
            }
            Request::StorePackage(bytes) => self.store_package(bytes).await.map(|()| Response::Programmed)?,
            Request::Package(digest) => Response::Package(self.packages.get(&digest)),
            Request::Steps(domain) => {
                let all = reconcile.with_datapath(|it| it.steps()).await?;
                Response::Steps(all.into_iter().filter(|it| it.place.0 == domain).collect())
            }
        })
    }

    /// Writes a package to disk, and retries the chain steps whose package was missing.
    pub(crate) async fn store_package(&self, bytes: Vec<u8>) -> Result<(), ApiError> {
        let packages = self.packages.clone();
        let stored = tokio::task::spawn_blocking(move || packages.put(&bytes))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        stored.map_err(|error| ApiError::internal(format!("cannot store the package: {error}")))?;
        Ok(self.reconcile.with_datapath(Datapath::retry_packages).await?)
    }
}

/// The entries that follow `after`. Only a full page is sorted.
fn page<T, K: Ord>(mut all: Vec<T>, after: Option<T>, size: usize, key: fn(&T) -> K) -> Vec<T> {
    all.retain(|it| Some(key(it)) > after.as_ref().map(key));
    if all.len() >= size {
        all.sort_by_key(key);
        all.truncate(size);
    }
    all
}
