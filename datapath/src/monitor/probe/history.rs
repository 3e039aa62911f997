//! The outcomes of the last 64 probes to a host, from which the path's up/down state and loss rate follow.

use super::PathVerdict;

/// Consecutive lost probes after which a path is down.
const DOWN: u32 = 5;
/// Consecutive answered probes after which a path is up.
const UP: u32 = 2;

/// Bitmaps of probe outcomes, with bit 0 for the newest probe. `judged` marks the probes that were answered or timed
/// out. A late answer overrides a timeout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct History {
    sent: u64,
    completed: u64,
    answered: u64,
}

impl History {
    /// Records a sent probe and returns its index.
    pub(crate) fn sent(&mut self) -> u64 {
        self.sent += 1;
        self.completed <<= 1;
        self.answered <<= 1;
        self.sent
    }

    /// Records an answer.
    pub(crate) fn answered(&mut self, index: u64) {
        if let Some(bit) = self.bit(index) {
            self.completed |= bit;
            self.answered |= bit;
        }
    }

    /// Records a timeout.
    pub(crate) fn lost(&mut self, index: u64) {
        if let Some(bit) = self.bit(index) {
            self.completed |= bit;
        }
    }

    /// Whether the request was answered.
    pub(crate) fn is_answered(&self, index: u64) -> bool {
        self.bit(index).is_some_and(|bit| self.answered & bit != 0)
    }

    fn bit(&self, index: u64) -> Option<u64> {
        let age = u32::try_from(self.sent.checked_sub(index)?).ok()?;
        1_u64.checked_shl(age)
    }

    /// The percentage of completed probes that were lost. It is rounded up, so that any loss is above 0.
    pub(crate) fn loss_percent(&self) -> Option<u8> {
        let judged = self.completed.count_ones();
        let lost = (self.completed & !self.answered).count_ones();
        u8::try_from((lost * 100).checked_add(judged.checked_sub(1)?)? / judged).ok()
    }

    /// The new state of a path that was in state `before`. Probes count in the order of sending, not of their answers.
    pub(crate) fn verdict(&self, before: PathVerdict) -> PathVerdict {
        if self.last(DOWN, false) {
            PathVerdict::Down
        } else if self.last(UP, true) {
            PathVerdict::Up
        } else {
            before
        }
    }

    /// Whether the last `count` completed probes were all answered, or all lost if `answered` is false.
    fn last(&self, count: u32, answered: bool) -> bool {
        let mut judged = self.completed;
        for _ in 0..count {
            if judged == 0 {
                return false;
            }
            let bit = judged.isolate_lowest_one();
            if (self.answered & bit != 0) != answered {
                return false;
            }
            judged ^= bit;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Builds a history, oldest probe first: `+` is answered, `-` lost and `?` pending.
    fn of(pattern: &str) -> History {
        let mut history = History::default();
        for end in pattern.chars() {
            let index = history.sent();
            match end {
                '+' => history.answered(index),
                '-' => history.lost(index),
                _ => {}
            }
        }
        history
    }

    #[test]
    fn up_after_two_answers_down_after_five_losses() {
        use PathVerdict::{Down, Unknown, Up};
        for (pattern, before, after) in [
            ("", Unknown, Unknown),
            ("+", Unknown, Unknown),
            ("++", Unknown, Up),
            ("+-+", Unknown, Unknown),
            ("+-+", Down, Down),
            ("+-+", Up, Up),
            ("+?+", Down, Up),
            ("+-++??", Down, Up),
            ("----", Unknown, Unknown),
            ("-----", Unknown, Down),
            ("++----", Up, Up),
            ("++-----", Up, Down),
            ("++--?---?", Up, Down),
            ("++--+---", Up, Up),
            ("-----+", Down, Down),
            ("-----++", Down, Up),
            ("????????", Up, Up),
        ] {
            assert_eq!(of(pattern).verdict(before), after, "{pattern} before {before:?}");
        }
    }

    #[test]
    fn loss_covers_the_last_64_probes_and_rounds_up() {
        for (pattern, percent) in [
            (String::new(), None),
            ("???".into(), None),
            ("+++".into(), Some(0)),
            ("-".into(), Some(100)),
            (format!("-{}", "+".repeat(63)), Some(2)),
            (format!("-{}", "+".repeat(64)), Some(0)),
            ("+-".repeat(500), Some(50)),
            ("-?+?".repeat(500), Some(50)),
        ] {
            assert_eq!(of(&pattern).loss_percent(), percent, "{pattern}");
        }
    }

    #[test]
    fn a_late_answer_corrects_a_loss() {
        let mut history = of("++-----");
        assert_eq!(history.verdict(PathVerdict::Up), PathVerdict::Down);
        history.answered(7);
        history.answered(6);
        assert_eq!(history.verdict(PathVerdict::Down), PathVerdict::Up);
        assert_eq!(history.loss_percent(), Some(43));
    }

    proptest! {
        #[test]
        fn arbitrary_indices_preserve_invariants(pattern in "[-+?]{0,200}", indices in prop::collection::vec(any::<u64>(), 0..20)) {
            let mut history = of(&pattern);
            for index in indices {
                history.answered(index);
                history.lost(index);
            }
            prop_assert!(history.answered & !history.completed == 0);
            prop_assert!(history.loss_percent().is_none_or(|percent| percent <= 100));
            history.verdict(PathVerdict::Unknown);
        }
    }
}
