//! The daemon's part in gateways: failover, SNAT port blocks, draining and status.

mod blocks;
pub(crate) mod failover;
mod ports;
pub(crate) mod status;
mod user;

use std::sync::Arc;

use datapath::{GatewayMonitor, NatTables};
use tokio_util::sync::CancellationToken;

use crate::endpoint::local::LocalEndpoints;

pub(crate) async fn run(
    local: Arc<LocalEndpoints>,
    monitor: GatewayMonitor,
    tables: NatTables,
    stop: CancellationToken,
) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = failover::run(&local, monitor) => {}
        () = ports::run(&local, tables.into()) => {}
    }
}
