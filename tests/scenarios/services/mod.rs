//! Gateways, floating IPs and load balancers, tested with curl and nginx.
//!
//! The topics share three labs. Every step creates its own domains, so it can also run alone.

mod backends;
mod balancers;
mod connections;
mod failover;
mod floating;
mod modes;
mod observe;
mod path;
mod related;
mod safety;
mod site;
mod survival;
mod web;
mod world;

use std::process::ExitCode;

use fabric_tests::scenario::on;

use self::world::World;

pub(crate) fn gateways() -> ExitCode {
    let topics = [
        floating::steps(),
        balancers::steps(),
        modes::steps(),
        related::steps(),
        safety::steps(),
    ];
    on(
        "gateways",
        || World::up("gateways"),
        topics.into_iter().flatten().collect(),
    )
}

pub(crate) fn continuity() -> ExitCode {
    let topics = [backends::steps(), survival::steps(), failover::steps()];
    on(
        "continuity",
        || World::up("continuity"),
        topics.into_iter().flatten().collect(),
    )
}

pub(crate) fn observability() -> ExitCode {
    on("observe", || World::up("observe"), observe::steps())
}
