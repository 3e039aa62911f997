//! Decides when to search for outdated translations. A search reads all NAT maps, so none runs without a reason.

use datapath_common::connection::elapsed;

use super::sweep::TICKLE_TIME;

/// A sweep spares translations from the current second, so the sweeps after a change may have to span a whole second.
const REPEATS_PER_CHANGE: u8 = 2;

/// The work that a sweep has left.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Leftovers {
    /// It found outdated translations. It may have missed others, because packets move them between the maps.
    pub(super) outdated: bool,
    /// It found connections whose idle peers are not yet due for a tickle ACK.
    pub(super) tickles: bool,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    repeats_left: u8,
    is_repeat_due: bool,
    /// When a sweep left tickle ACKs to send, in seconds.
    tickles_since: Option<u32>,
}

impl Schedule {
    /// Whether a sweep is due now.
    pub(super) fn tick(&mut self, has_changed: bool, now: u32) -> bool {
        if has_changed {
            self.repeats_left = REPEATS_PER_CHANGE;
        }
        let tickles = self
            .tickles_since
            .take_if(|since| elapsed(*since, now) >= TICKLE_TIME.start);
        std::mem::take(&mut self.is_repeat_due) || has_changed || tickles.is_some()
    }

    pub(super) fn record(&mut self, leftovers: Leftovers, now: u32) {
        if leftovers.outdated && self.repeats_left > 0 {
            self.repeats_left -= 1;
            self.is_repeat_due = true;
        }
        if leftovers.tickles {
            self.tickles_since.get_or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds after a change in which sweeps run, with one tick per second.
    fn sweeps(leftovers: impl Fn(u32) -> (bool, bool)) -> Vec<u32> {
        let mut schedule = Schedule::default();
        let runs = |now: &u32| {
            let is_due = schedule.tick(*now == 0, *now);
            if is_due {
                let (outdated, tickles) = leftovers(*now);
                schedule.record(Leftovers { outdated, tickles }, *now);
            }
            is_due
        };
        (0..100).filter(runs).collect()
    }

    #[test]
    fn sweeps_repeat_only_while_they_find_something() {
        assert_eq!(sweeps(|_| (false, false)), [0]);
        assert_eq!(sweeps(|now| (now == 0, false)), [0, 1]);
        assert_eq!(sweeps(|_| (true, false)), [0, 1, 2]);
    }

    #[test]
    fn a_sweep_follows_when_tickles_are_due() {
        assert_eq!(sweeps(|now| (now == 0, now < 5)), [0, 1, 5]);
        assert_eq!(sweeps(|now| (now < 2, now < 6)), [0, 1, 2, 5, 10]);
    }
}
