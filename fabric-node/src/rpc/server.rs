//! Handles RPCs from other nodes.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::wire::{self, CONNECTIONS_PAGE, Request, Response, STEP_FLOWS_PAGE, TRANSLATIONS_PAGE};
use crate::api::types::error::ApiError;
use crate::context::Context;
use crate::reconcile::gateways;

/// Upper bound on the timeout that a caller may request.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Answers an encoded request. The calls of traces and captures go to `observe`.
pub(crate) async fn serve<Reply: Future<Output = Result<Bytes, String>>>(
    context: &Context,
    request: &[u8],
    observe: impl FnOnce(Bytes) -> Reply,
) -> Result<Bytes, String> {
    match wire::decode(request).map_err(|error| error.to_string())? {
        Request::Observe(call) => observe(call).await,
        request => {
            let response = handle(context, request).await.map_err(|error| error.to_string())?;
            wire::encode(&response).map_err(|error| error.to_string())
        }
    }
}

pub(super) async fn handle(context: &Context, request: Request) -> Result<Response, ApiError> {
    let reconcile = &context.reconcile;
    Ok(match request {
        Request::AwaitProgrammed { marks, millis } => {
            let deadline = Instant::now() + Duration::from_millis(millis.into()).min(WAIT_MAX);
            if context.await_applied(&marks, deadline).await {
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
        Request::Observe(_) => return Err(ApiError::internal("the observer handles this call")),
        Request::Gateways => Response::Gateways(gateways::reports(&reconcile.directory)),
        Request::Drain(drained) => {
            gateways::set_drained(&context.membership, drained).await?;
            Response::Gateways(gateways::reports(&reconcile.directory))
        }
        Request::StorePackage(bytes) => context.store_package(bytes).await.map(|()| Response::Programmed)?,
        Request::Package(digest) => Response::Package(context.packages.get(&digest)),
        Request::Steps(domain) => {
            let all = reconcile.with_datapath(|it| it.steps()).await?;
            Response::Steps(all.into_iter().filter(|it| *it.domain() == domain).collect())
        }
    })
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
