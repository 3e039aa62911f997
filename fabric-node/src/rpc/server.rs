//! Handles RPCs from other nodes.

use std::time::Duration;

use bytes::Bytes;
use datapath::{Datapath, Exporter};
use ipnet::IpNet;
use tokio::time::Instant;

use super::pages::Exports;
use super::transfer::{Addresses, ConnectionFilter, Transferable};
use super::wire::{self, EndpointCall, Health, Request, Response};
use crate::api::backend::Backend;
use crate::api::types::error::ApiError;
use crate::context::Context;
use crate::reconcile::gateways;

/// Upper bound on the timeout that a caller may request.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Answers an encoded request. The calls of traces and captures go to `observe`.
pub(crate) async fn serve<Reply: Future<Output = Result<Bytes, String>>, Warnings: Future<Output = Vec<String>>>(
    context: &Context,
    exports: &Exports,
    request: &[u8],
    daemon: &dyn Backend,
    observe: impl FnOnce(Bytes) -> Reply,
    endpoints: impl FnOnce(EndpointCall) -> Warnings,
) -> Result<Bytes, String> {
    match wire::decode(request).map_err(|error| error.to_string())? {
        Request::Observe(call) => observe(call).await,
        Request::Endpoints(call) => wire::encode(&endpoints(call).await).map_err(|error| error.to_string()),
        Request::Health => {
            let status = daemon.status().await.map_err(|error| error.to_string())?;
            let endpoints = status.domains.iter().map(|domain| domain.here).sum();
            wire::encode(&Health {
                endpoints,
                alarms: status.alarms,
            })
            .map_err(|error| error.to_string())
        }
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
    let closed = |blocks: Vec<_>, after| async move {
        let export = reconcile.export(None, |exporter| exporter.closed(&blocks));
        exports.page(blocks.clone(), after, export).await.map(Response::Closed)
    };
    let connections = |addresses: Addresses, since, after| async move {
        let Addresses { domain, prefixes } = addresses.clone();
        let export = reconcile.export(Some(&domain), |exporter| exporter.connections_since(&prefixes, since));
        exports
            .page(ConnectionFilter { addresses, since }, after, export)
            .await
            .map(Response::Connections)
    };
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
        } => connections(Addresses { domain, prefixes }, None, after).await?,
        Request::ConnectionsSince {
            domain,
            prefixes,
            since,
            after,
        } => connections(Addresses { domain, prefixes }, Some(since), after).await?,
        Request::ConntrackClock => Response::ConntrackClock(
            reconcile
                .with_datapath(|datapath| Ok(datapath.conntrack_clock()))
                .await?,
        ),
        Request::Translations {
            domain,
            prefixes,
            after,
        } => {
            let addresses = Addresses { domain, prefixes };
            Response::Translations(page(context, exports, addresses, after, Exporter::translations).await?)
        }
        Request::StepFlows {
            domain,
            prefixes,
            after,
        } => {
            let addresses = Addresses { domain, prefixes };
            Response::StepFlows(page(context, exports, addresses, after.map(|step| *step), Exporter::steps).await?)
        }
        Request::DnsAnswers {
            domain,
            endpoint,
            after,
        } => {
            let port = reconcile
                .with_datapath(|datapath| datapath.endpoint_ids(&domain, &endpoint))
                .await?;
            let rest = reconcile
                .dns
                .export(port)
                .into_iter()
                .filter(|answer| Some(answer) > after.as_ref());
            Response::DnsAnswers(rest.take(wire::DNS_PAGE).collect())
        }
        Request::Closed(blocks) => closed(blocks, None).await?,
        Request::ClosedAfter(blocks, after) => closed(blocks, Some(after)).await?,
        Request::Observe(_) | Request::Health | Request::Endpoints(_) => {
            return Err(ApiError::internal("this call has its own handler"));
        }
        Request::Gateways => Response::Gateways(gateways::reports(reconcile)),
        Request::Bgp(destination) => Response::Bgp(gateways::routing_report(reconcile, destination)),
        Request::Evpn(vni) => Response::Evpn(
            reconcile
                .with_datapath(|datapath| Ok(datapath.evpn_status(vni)))
                .await?,
        ),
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
            Response::Gateways(gateways::reports(reconcile))
        }
        Request::StorePackage(bytes) => context.store_package(bytes).await.map(|()| Response::Programmed)?,
        Request::Package(digest) => Response::Package(context.packages.get(&digest)),
        Request::Steps(domain) => {
            let all = reconcile.with_datapath(|datapath| datapath.steps()).await?;
            Response::Steps(all.into_iter().filter(|step| *step.domain() == domain).collect())
        }
    })
}

async fn page<T: Transferable<Filter = Addresses>>(
    context: &Context,
    exports: &Exports,
    addresses: Addresses,
    after: Option<T>,
    export: fn(&Exporter, &[IpNet]) -> Result<Vec<T>, datapath::Error>,
) -> Result<Vec<T>, ApiError> {
    let export = context.reconcile.export(Some(&addresses.domain), |exporter| {
        export(exporter, &addresses.prefixes)
    });
    Ok(exports.page(addresses.clone(), after, export).await?)
}
