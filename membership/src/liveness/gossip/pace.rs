//! Limits gossip bandwidth. chitchat starts three exchanges every 250 ms, each with a digest of the whole cluster.
//! Above 300 members, some exchanges are skipped to keep the traffic at the level of 300. Replies are always sent.

/// The largest cluster size at which no exchange is skipped.
pub(crate) const UNPACED_MEMBERS_MAX: usize = 300;

/// Decides which exchanges to start.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Accumulated credit. One exchange costs as much as there are members.
    credit: usize,
}

impl Pace {
    /// Whether to start the next exchange in a cluster of `members` nodes.
    pub(crate) fn should_initiate(&mut self, members: usize) -> bool {
        self.credit = self.credit.min(members) + UNPACED_MEMBERS_MAX.min(members);
        let opens = self.credit >= members;
        if opens {
            self.credit -= members;
        }
        opens
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchanges_are_scaled_down_above_300_members() {
        for (members, opened) in [
            (0, 800),
            (1, 800),
            (3, 800),
            (300, 800),
            (400, 600),
            (600, 400),
            (800, 300),
        ] {
            let mut pace = Pace::default();
            let count = (0..800).filter(|_| pace.should_initiate(members)).count();
            assert_eq!(count, opened, "{members} members");
        }
    }

    #[test]
    fn size_change_causes_no_burst_or_stall() {
        let mut pace = Pace::default();
        assert!((0..1_000).filter(|_| pace.should_initiate(800)).count() > 300);
        assert!((0..10).all(|_| pace.should_initiate(2)));
        assert!(
            (0..4).any(|_| pace.should_initiate(800)),
            "at least every third exchange starts"
        );
    }
}
