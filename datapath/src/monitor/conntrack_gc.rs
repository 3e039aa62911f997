//! Removes expired conntrack entries.
//!
//! The programs check for expiry on every lookup, so this only frees space. It also corrects the per-endpoint and
//! per-domain connection counters, which the programs maintain without seeing these removals. The counters keep
//! changing during a scan, so each is corrected only by the error that persisted throughout the scan.

use std::collections::BTreeMap;

use datapath_common::connection::State;
use datapath_common::{Connection, ESTABLISHED_DOMAIN};

use crate::bpf::maps::Maps;
use crate::bpf::maps::counters::counter_value;
use crate::error::Error;
use crate::sys::clock::seconds;
use crate::sys::map_handle::Cursor;

/// Number of steps to skip between two scans.
const PAUSE_STEPS: u32 = 30;
/// Number of further steps to skip while no connection is counted. A scan visits every bucket, even of an empty table.
const IDLE_STEPS: u32 = 600;
/// Approximate number of connections examined per step.
const BATCH: usize = 16_384;

/// The progress of an incremental scan of the conntrack table.
#[derive(Debug, Default)]
pub(crate) struct ConntrackGc {
    cursor: Cursor,
    /// Steps until the next scan begins.
    pause: u32,
    /// Further steps to skip if no connection is counted.
    skips_left: u32,
    /// Observations of each `ESTABLISHED` counter during this scan.
    tallies: BTreeMap<u32, Tally>,
    /// Whether the counters have been sampled in this scan.
    sampled: bool,
}

/// Observations of one connection counter during a scan.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Tally {
    /// The live connections that the scan found for this counter.
    seen: u64,
    /// The counter's lowest sampled value.
    min: u64,
    /// The counter's highest sampled value.
    max: u64,
}

impl Tally {
    /// Corrects the counter's current value `count`. If the counter is accurate, `seen` lies between `least` and
    /// `max`, so any distance from that range is its error.
    fn corrected(&self, count: u64) -> u64 {
        count
            .saturating_sub(self.min.saturating_sub(self.seen))
            .saturating_add(self.seen.saturating_sub(self.max))
    }
}

impl ConntrackGc {
    /// Scans the next slice of the table, and returns the number of expired connections that it removed.
    pub(crate) fn step(&mut self, maps: &Maps) -> Result<usize, Error> {
        if self.pause > 0 {
            self.pause -= 1;
            return Ok(0);
        }
        if !self.sampled && self.skips_left > 0 && maps.established.get(&ESTABLISHED_DOMAIN)?.unwrap_or(0) == 0 {
            self.skips_left -= 1;
            return Ok(0);
        }
        let mut scanned = 0;
        let mut removed = 0;
        self.sample(&maps.established.read()?);
        while scanned < BATCH && !self.cursor.is_done() {
            let now = seconds();
            let found = maps.connections.read_next(&mut self.cursor, BATCH - scanned)?;
            scanned += found.len().max(1);
            for (key, connection) in found.iter().filter(|(_, connection)| !is_expired(*connection, now)) {
                for counts_for in [connection.endpoint, ESTABLISHED_DOMAIN | key.domain, ESTABLISHED_DOMAIN] {
                    self.tallies.entry(counts_for).or_default().seen += 1;
                }
            }
            for (key, _) in found.iter().filter(|(_, connection)| is_expired(*connection, now)) {
                // Check again, because the connection may have been reopened since the batch was read.
                if maps
                    .connections
                    .get(key)?
                    .is_some_and(|connection| is_expired(connection, now))
                {
                    maps.connections.remove(&[*key]).map_err(|stopped| stopped.error)?;
                    removed += 1;
                }
            }
        }
        let counted = maps.established.read()?;
        self.sample(&counted);
        if self.cursor.is_done() {
            let (right, gone) = corrections(&self.tallies, &counted);
            maps.established
                .set(right.into_iter().chain(gone.into_iter().map(|key| (key, 0))))?;
            *self = Self {
                pause: PAUSE_STEPS,
                skips_left: IDLE_STEPS,
                ..Self::default()
            };
        }
        Ok(removed)
    }

    /// Samples the counters. A missing counter counts as 0.
    fn sample(&mut self, counted: &BTreeMap<u32, u64>) {
        for (key, tally) in &mut self.tallies {
            let count = counted.get(key).map_or(0, |count| counter_value(*count));
            tally.min = tally.min.min(count);
            tally.max = tally.max.max(count);
        }
        let least = |count| if self.sampled { 0 } else { count };
        for (key, count) in counted {
            self.tallies.entry(*key).or_insert(Tally {
                seen: 0,
                min: least(counter_value(*count)),
                max: counter_value(*count),
            });
        }
        self.sampled = true;
    }
}

/// The counters to rewrite and the counters to remove. Key 0 means "no endpoint" and is skipped.
fn corrections(tallies: &BTreeMap<u32, Tally>, counted: &BTreeMap<u32, u64>) -> (Vec<(u32, u64)>, Vec<u32>) {
    let (mut right, mut gone) = (Vec::new(), Vec::new());
    for (key, tally) in tallies.iter().filter(|(key, _)| **key != 0) {
        let count = counted.get(key).copied();
        match (tally.corrected(count.map_or(0, counter_value)), count) {
            (0, Some(_)) => gone.push(*key),
            (0, None) => {}
            (wanted, count) if count == Some(wanted) => {}
            (wanted, _) => right.push((*key, wanted)),
        }
    }
    (right, gone)
}

/// Whether a connection has expired or has an unknown state.
pub(crate) fn is_expired(connection: Connection, now: u32) -> bool {
    State::from_number(connection.state).is_none_or(|state| !state.live(connection.seen, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a scan with successive samples of `counters`, which finds `seen` connections per key.
    fn round(counters: &[&[(u32, u64)]], seen: &[(u32, u64)]) -> (Vec<(u32, u64)>, Vec<u32>) {
        let mut sweep = ConntrackGc::default();
        let counters: Vec<BTreeMap<u32, u64>> =
            counters.iter().map(|counts| counts.iter().copied().collect()).collect();
        for counted in &counters {
            sweep.sample(counted);
        }
        for (key, count) in seen {
            sweep.tallies.entry(*key).or_default().seen += count;
        }
        corrections(&sweep.tallies, counters.last().expect("at least one sample"))
    }

    #[test]
    fn stable_counters_are_set_to_the_scanned_count() {
        let seen = [(0, 7), (1, 3), (2, 5), (4, 1)];
        let counted = [(1, 3), (2, 9), (3, 2)];
        assert_eq!(round(&[&counted], &seen), (vec![(2, 5), (4, 1)], vec![3]));
        assert_eq!(round(&[&counted, &counted], &counted), (vec![], vec![]));
        let below = [(1, u64::MAX), (2, u64::MAX)];
        assert_eq!(round(&[&below], &[(2, 5)]), (vec![(2, 5)], vec![1]));
    }

    #[test]
    fn changes_during_a_scan_are_not_undone() {
        // The scan missed all connections that opened after it began.
        assert_eq!(round(&[&[(1, 100)], &[(1, 90_000)]], &[(1, 100)]), (vec![], vec![]));
        assert_eq!(round(&[&[], &[(1, 90_000)]], &[]), (vec![], vec![]));
        // The scan saw some of them.
        assert_eq!(round(&[&[(1, 100)], &[(1, 9000)]], &[(1, 5000)]), (vec![], vec![]));
        // The scan saw connections that closed later.
        assert_eq!(round(&[&[(1, 9000)], &[(1, 100)]], &[(1, 9000)]), (vec![], vec![]));
        assert_eq!(round(&[&[(1, 9000)], &[(1, 0)]], &[(1, 9000)]), (vec![], vec![1]));
    }

    #[test]
    fn persistent_error_is_corrected_despite_concurrent_changes() {
        // 40 expired connections are still counted, and 1000 open during the scan.
        assert_eq!(
            round(&[&[(1, 140)], &[(1, 1140)]], &[(1, 100)]),
            (vec![(1, 1100)], vec![])
        );
        // 40 connections were never counted, and 50 close during the scan.
        assert_eq!(round(&[&[(1, 100)], &[(1, 50)]], &[(1, 140)]), (vec![(1, 90)], vec![]));
        assert_eq!(
            round(&[&[(1, 500)], &[(1, 60)]], &[]),
            (vec![], vec![1]),
            "the correction stops at zero"
        );
    }

    #[test]
    fn expiry_depends_on_state_and_idle_time() {
        let connection = |state: State, seen| Connection {
            seen,
            state: state as u32,
            endpoint: 0,
        };
        let now = 100_000;
        let table = [
            (connection(State::Established, now - 7439), false),
            (connection(State::Established, now - 7440), true),
            (connection(State::TwoWay, now - 299), false),
            (connection(State::TwoWay, now - 300), true),
            (connection(State::TwoWay, now + 1), false),
            (
                Connection {
                    seen: now,
                    state: 99,
                    endpoint: 0,
                },
                true,
            ),
        ];
        for (connection, expected) in table {
            assert_eq!(is_expired(connection, now), expected, "{connection:?}");
        }
    }
}
