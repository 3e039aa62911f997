//! The daemon's part in gateways: failover, SNAT port blocks, draining and status.

mod allocator;
mod blocks;
pub(crate) mod failover;
pub(crate) mod held;
mod inbound;
mod ports;
pub(crate) mod routing;
pub(crate) mod status;
mod sweep;
mod user;

use std::sync::Arc;

use datapath::{GatewayMonitor, NatTables, PortUse};
use tokio::sync::watch;

use self::allocator::Allocator;
use self::held::Held;
use crate::endpoint::local::LocalEndpoints;

pub(crate) async fn run(
    local: Arc<LocalEndpoints>,
    monitor: GatewayMonitor,
    tables: NatTables,
    held: Held,
    was_node: bool,
) {
    let (tables, (measured, used)) = (Arc::new(tables), watch::channel(PortUse::new()));
    tokio::select! {
        () = failover::run(&local, monitor, was_node) => {}
        () = sweep::run(&local, tables.clone(), measured) => {}
        () = inbound::run(&local.context, tables.clone()) => {}
        () = Allocator::new(&local, &tables, held, used).run() => {}
    }
}
