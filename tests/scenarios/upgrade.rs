//! A rolling upgrade of three nodes under traffic. `--long` starts from the previous release; the default run starts from
//! this build.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use fabric_tests::lab::{Lab, Underlay, previous};
use fabric_tests::numbered::Numbered;
use fabric_tests::scenario::{on, step};

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];

pub(crate) fn main() -> ExitCode {
    on(
        "upgrade",
        || Lab::up_with(previous().as_deref(), "upgrade", HOSTS.len(), Underlay::Ipv4),
        vec![step("rolling_upgrade_loses_no_packet_and_no_object", rolling)],
    )
}

fn rolling(lab: &Lab) -> Result<()> {
    let before = lab.agreed(&HOSTS)?;
    let web = |number: u8| lab.workload(&format!("red-web-{number}"));
    let streams = [(1, 2), (2, 3), (3, 1)].map(|(from, to)| Numbered::start(web(from)?, web(to)?));
    for host in HOSTS {
        lab.upgrade(host)?;
        lab.ctl(host, &["status", "--wait"])?;
        ensure!(lab.objects(host)? == before, "objects changed on {host}");
    }
    streams.into_iter().try_for_each(|stream| stream?.all_arrived())
}
