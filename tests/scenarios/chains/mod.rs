//! Chains of functions and appliances, tested with curl, OpenSSL, dig and nftables.
//!
//! All modules share one test cluster. Every test step creates its own domain, so it can also run alone.

mod appliances;
mod author;
mod bundled;
mod changes;
mod connection;
mod failures;
pub(crate) mod firewall;
mod hellos;
mod refusals;
mod site;
mod sni;
mod survival;
mod tutorial;
mod verdicts;

use std::process::ExitCode;

use fabric_tests::lab::Lab;
use fabric_tests::scenario::on;

pub(crate) fn main() -> ExitCode {
    let topics = [
        tutorial::steps(),
        bundled::steps(),
        sni::steps(),
        hellos::steps(),
        verdicts::steps(),
        changes::steps(),
        failures::steps(),
        refusals::steps(),
        appliances::steps(),
        survival::steps(),
    ];
    on(
        "chains",
        || Lab::empty("chains", 3),
        topics.into_iter().flatten().collect(),
    )
}
