//! Handles RPCs from other nodes.

use std::time::Duration;

use bytes::Bytes;
use datapath::Datapath;
use tokio::time::Instant;

use super::pages::{Exports, PageRequest};
use super::wire::{self, CONNECTIONS_PAGE, Request, Response};
use crate::api::types::error::ApiError;
use crate::context::Context;
use crate::reconcile::gateways;

/// Upper bound on the timeout that a caller may request.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Answers an encoded request. The calls of traces and captures go to `observe`.
pub(crate) async fn serve<Reply: Future<Output = Result<Bytes, String>>>(
    context: &Context,
    exports: &Exports,
    request: &[u8],
    observe: impl FnOnce(Bytes) -> Reply,
) -> Result<Bytes, String> {
    match wire::decode(request).map_err(|error| error.to_string())? {
        Request::Observe(call) => observe(call).await,
        request => {
            let response = handle(context, exports, request)
                .await
                .map_err(|error| error.to_string())?;
            wire::encode(&response).map_err(|error| error.to_string())
        }
    }
}

pub(super) async fn handle(context: &Context, exports: &Exports, request: Request) -> Result<Response, ApiError> {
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
            let request = PageRequest {
                domain,
                prefixes,
                after,
            };
            let export =
                |domain, prefixes: Vec<_>| reconcile.with_datapath(move |it| it.export_connections(&domain, &prefixes));
            Response::Connections(exports.connections.page(request, |it| it.tuple, export).await?)
        }
        Request::Translations {
            domain,
            prefixes,
            after,
        } => {
            let request = PageRequest {
                domain,
                prefixes,
                after,
            };
            let export = |domain, prefixes: Vec<_>| {
                reconcile.with_datapath(move |it| it.export_translations(&domain, &prefixes))
            };
            Response::Translations(exports.translations.page(request, |it| it.original, export).await?)
        }
        Request::StepFlows {
            domain,
            prefixes,
            after,
        } => {
            let after = after.map(|it| *it);
            let request = PageRequest {
                domain,
                prefixes,
                after,
            };
            let export =
                |domain, prefixes: Vec<_>| reconcile.with_datapath(move |it| it.export_steps(&domain, &prefixes));
            Response::StepFlows(exports.step_flows.page(request, |it| it.key, export).await?)
        }
        Request::Closed(blocks) => {
            let mut closed = reconcile.with_datapath(move |it| it.export_closed(&blocks)).await?;
            closed.truncate(2 * CONNECTIONS_PAGE);
            Response::Closed(closed)
        }
        Request::Observe(_) => return Err(ApiError::internal("the observer handles this call")),
        Request::Gateways => Response::Gateways(gateways::reports(&reconcile.directory)),
        Request::Bgp(destination) => Response::Bgp(gateways::routing_report(&reconcile.directory, destination)),
        Request::Evpn(vni) => Response::Evpn(reconcile.with_datapath(move |it| Ok(it.evpn_status(vni))).await?),
        Request::Inbound {
            domain,
            connections,
            are_closed,
        } => {
            let record = move |datapath: &mut Datapath| datapath.record_inbound(&domain, &connections, are_closed);
            match reconcile.with_datapath(record).await? {
                true => Response::Programmed,
                false => Response::NotYet,
            }
        }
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
