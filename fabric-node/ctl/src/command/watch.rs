//! The `drops --watch` command.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::fd::AsFd;
use std::time::Duration;

use fabric_client::Client;
use fabric_client::types::Drop;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::signal::unix::{SignalKind, signal};

use crate::args::Output;
use crate::error::Problem;
use crate::output::show::show;
use crate::output::tables;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Shows the counters, then their increase each second, until interrupted or until the output pipe is closed.
pub(super) async fn drops(client: &Client, output: Output, out: &mut impl Write) -> Result<(), Problem> {
    // Register before the first poll, so that an interrupt during a poll is not missed.
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        ended = watch(client, output, out) => ended,
    }
}

async fn watch(client: &Client, output: Output, out: &mut impl Write) -> Result<(), Problem> {
    let mut before: Vec<Drop> = client.get("/v1/drops").await?;
    show(out, output, &before, |drops| tables::drops(drops))?;
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    tick.tick().await;
    loop {
        tick.tick().await;
        if reader_is_gone(std::io::stdout()) {
            return Ok(());
        }
        let after: Vec<Drop> = client.get("/v1/drops").await?;
        let added = added(&before, &after);
        if !added.is_empty() {
            show(out, output, &added, |drops| tables::drops(drops))?;
        }
        before = after;
    }
}

/// Whether a pipe's reader has closed it. This works even when there is nothing to write.
pub(super) fn reader_is_gone(pipe: impl AsFd) -> bool {
    let mut asked = [PollFd::new(pipe.as_fd(), PollFlags::empty())];
    let found = poll(&mut asked, PollTimeout::ZERO).is_ok();
    found
        && asked[0]
            .revents()
            .is_some_and(|events| events.contains(PollFlags::POLLERR))
}

/// The counters that increased, with their differences. A counter that decreased was reset, so it counts in full.
fn added(before: &[Drop], after: &[Drop]) -> Vec<Drop> {
    let place = |drop: &Drop| (drop.reason.clone(), drop.domain.clone(), drop.endpoint.clone());
    let known: BTreeMap<_, _> = before
        .iter()
        .map(|drop| (place(drop), (drop.packets, drop.bytes)))
        .collect();
    let difference = |drop: &Drop| {
        let (packets, bytes) = known
            .get(&place(drop))
            .copied()
            .filter(|(packets, _)| *packets <= drop.packets)
            .unwrap_or_default();
        Drop {
            packets: drop.packets - packets,
            bytes: drop.bytes.saturating_sub(bytes),
            ..drop.clone()
        }
    };
    after.iter().map(difference).filter(|drop| drop.packets > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drop(reason: &str, packets: u64, bytes: u64) -> Drop {
        Drop {
            reason: reason.to_owned(),
            domain: None,
            endpoint: None,
            packets,
            bytes,
        }
    }

    #[test]
    fn closed_pipe_is_detected() {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        assert!(!reader_is_gone(&writer));
        std::mem::drop(reader);
        assert!(reader_is_gone(&writer));
    }

    #[test]
    fn only_counter_increases_are_shown() {
        let before = [drop("mtu", 5, 500), drop("policy", 2, 20), drop("kernel", 9, 90)];
        let after = [
            drop("mtu", 7, 700),
            drop("policy", 2, 20),
            drop("kernel", 1, 10),
            drop("ecn", 1, 60),
        ];
        assert_eq!(
            added(&before, &after),
            [drop("mtu", 2, 200), drop("kernel", 1, 10), drop("ecn", 1, 60)]
        );
    }
}
