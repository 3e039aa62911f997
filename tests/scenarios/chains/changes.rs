//! Replacing, reconfiguring and removing functions while connections are open.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, progress, step, tiered};

use super::site::{ENDS, Site};

/// The interval between rounds of numbered messages.
const ROUND_INTERVAL: Duration = Duration::from_micros(500);

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("chain_changes_are_atomic_and_lossless", atomic),
        step("flow_state_survives_reconfiguration_but_not_a_new_package", state),
    ]
}

fn atomic(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "atomic")?;
    site.publish("'1'")?;
    let whole = |text: &str| text[5..7] == text[8..10];
    under_traffic(&site, whole, || {
        for (end, version) in ENDS.into_iter().zip(["'2'", "'3'"]).cycle().take(tiered(2, 20)) {
            for (tag, between) in [('a', ""), ('b', "{function: builtin/dns-filter},"), ('c', "")] {
                let [first, last] =
                    [5, 8].map(|offset| format!("{{function: stamp, config: {{tag: {tag}, offset: {offset}}}}},"));
                site.chain(end, &format!("{first}{between}{last}"))?;
            }
            site.publish(version)?;
            site.delivers("edit.......", &format!("edit.c{0}1c{0}1", version.trim_matches('\'')))?;
            site.ctl("delete chain main")?;
            eventually("the chain is gone", || site.delivers("edit.......", "edit......."))?;
        }
        site.ctl("delete function stamp").map(drop)
    })
}

/// Sends numbered messages both ways during an action. Each must arrive once, and be `valid`.
pub(super) fn under_traffic(
    site: &Site<'_>,
    valid: fn(&str) -> bool,
    action: impl FnOnce() -> Result<()> + Send,
) -> Result<()> {
    let connections = site.connections()?;
    let ways = connections
        .iter()
        .flat_map(|it| [(&it.client, &it.server), (&it.server, &it.client)]);
    thread::scope(|scope| {
        let (action, mut number) = (scope.spawn(action), 0);
        while !action.is_finished() {
            for (from, to) in ways.clone() {
                number += 1;
                from.send(&format!("edit.......{number}"))?;
                let text = to.receive()?;
                ensure!(
                    text.get(11..) == Some(&number.to_string()) && valid(&text),
                    "message {number} is {text:?}"
                );
            }
            thread::sleep(ROUND_INTERVAL);
        }
        progress(format!("{number} messages"));
        action.join().map_err(|_| anyhow!("the action panicked"))?
    })
}

fn state(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "state")?;
    let connections = site.connections()?;
    let all = |text, expected| connections.iter().try_for_each(|it| it.request(text, expected));
    all("edit....", "edit.a11")?;
    all("done.", "done.")?;
    site.egress("{function: stamp, config: {tag: b}}")?;
    all("edit....", "edit.b12")?;
    site.publish("'2'")?;
    all("edit....", "edit.b21")
}
