//! Kills daemons repeatedly, singly or all at once, while clients write through all of them. Each must recover, and no
//! acknowledged write may be lost. `FABRIC_LONG` runs a thousand kills, and `FABRIC_SEED` reproduces a run.

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::clients::{Clients, acknowledged, check};
use fabric_tests::flow::check_connectivity;
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::rng::Rng;
use fabric_tests::scenario::{on_lab, progress, seed, step, tiered};

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
const KILLS: usize = 8;
const KILLS_LONG: usize = 1_000;
/// The number of kills between checks.
const KILLS_PER_ROUND: usize = 100;
const CLIENTS: u64 = 4;

pub(crate) fn main() -> ExitCode {
    on_lab(
        "kills",
        3,
        Underlay::Ipv4,
        vec![step("killing_daemons_loses_no_acknowledged_write", kills)],
    )
}

fn kills(lab: &Lab) -> Result<()> {
    let seed = seed()?;
    let mut rng = Rng::new(seed);
    let mut left = tiered(KILLS, KILLS_LONG);
    let mut round = 0;
    while left > 0 {
        let here = left.min(KILLS_PER_ROUND);
        left -= here;
        round += 1;
        run(lab, here, round, &mut rng).with_context(|| format!("FABRIC_SEED={seed}"))?;
    }
    Ok(())
}

/// Runs one round of kills. When all daemons are killed at once, an acknowledged write can only survive on disk.
fn run(lab: &Lab, kills: usize, round: usize, rng: &mut Rng) -> Result<()> {
    let clients = Clients::start(lab, &format!("round-{round}"), CLIENTS)?;
    let mut left = kills;
    while left > 0 {
        let all = left >= HOSTS.len() && (left == kills || rng.below(5) == 0);
        let victims = if all { HOSTS.to_vec() } else { vec![rng.pick(&HOSTS)] };
        clients.wait(5)?;
        for host in &victims {
            lab.sh(&["kill", host])?;
        }
        for host in &victims {
            lab.sh(&["start", host])?;
        }
        left -= victims.len();
    }
    let written = clients.stop()?;
    progress(format!("{kills} kills, {} acknowledged writes", acknowledged(&written)));
    ensure!(
        written.iter().all(|client| client.count > 0),
        "a client wrote nothing: {written:?}"
    );
    check(lab, &written)?;
    for host in HOSTS {
        let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
    }
    check_connectivity(lab.workload("red-web-1")?, lab.workload("red-web-2")?)?;
    check_connectivity(lab.workload("blue-web-2")?, lab.workload("blue-web-3")?)?;
    for client in &written {
        lab.ctl("fab1", &["delete", "domain", &client.domain])?;
    }
    Ok(())
}
