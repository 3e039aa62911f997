//! Gateways, floating IPs and load balancers, tested with curl and nginx.
//!
//! The topics share a few labs. Every step creates its own domains, so it can also run alone.

mod backends;
mod balancers;
mod capacity;
mod connections;
mod encryption;
mod endings;
mod failover;
mod floating;
mod least_privilege;
mod masquerade;
mod modes;
mod observe;
mod overlaps;
mod path;
mod reject;
mod related;
mod safety;
mod segment;
mod site;
mod supply;
mod survival;
mod verdicts;
mod vpn;
mod web;
mod world;

use std::process::ExitCode;

use fabric_tests::scenario::on;

use self::world::World;

pub(crate) fn gateways() -> ExitCode {
    let topics = [
        overlaps::steps(),
        floating::steps(),
        balancers::steps(),
        modes::steps(),
        related::steps(),
        safety::steps(),
        overlaps::zone_steps(),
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

pub(crate) fn translation() -> ExitCode {
    let topics = [
        supply::steps(),
        endings::steps(),
        segment::steps(),
        masquerade::steps(),
        vpn::steps(),
        capacity::steps(),
        reject::steps(),
    ];
    on(
        "translation",
        || World::up("translation"),
        topics.into_iter().flatten().collect(),
    )
}

pub(crate) fn encryption() -> ExitCode {
    on("encryption", || World::up("encryption"), encryption::steps())
}

pub(crate) fn observability() -> ExitCode {
    on("observe", || World::up("observe"), observe::steps())
}

pub(crate) fn least_privilege() -> ExitCode {
    on("privilege", || World::up("privilege"), least_privilege::steps())
}

pub(crate) fn verdicts() -> ExitCode {
    on("verdicts", || World::up("verdicts"), verdicts::steps())
}
