//! Coverage statistics of a run, to detect outcomes that occur too rarely to be tested well.

use std::collections::BTreeMap;
use std::fmt;

use overlay::model::{Reason, Verdict};

use super::functions::REFUSED;
use super::run::Outcome;

/// Counts of verdicts and drop reasons.
#[derive(Debug, Clone, Default)]
pub(crate) struct Statistics {
    pub(crate) packets: usize,
    /// Packets that took the fast path.
    pub(crate) fast: usize,
    verdicts: BTreeMap<&'static str, usize>,
    reasons: BTreeMap<&'static str, usize>,
}

/// All verdicts, plus drops with an ICMP error (`told`) and drops by functions.
const VERDICTS: [&str; 8] = [
    "pass",
    "deliver",
    "encapsulate",
    "flood",
    "reply",
    "drop",
    "told",
    REFUSED,
];

impl Statistics {
    pub(crate) fn count(&mut self, done: &Outcome) {
        self.packets += 1;
        self.fast += usize::from(done.fast);
        let name = match &done.verdict {
            _ if done.refused => REFUSED,
            Verdict::Pass => "pass",
            Verdict::Deliver { .. } => "deliver",
            Verdict::Encapsulate { .. } => "encapsulate",
            Verdict::Flood { .. } => "flood",
            Verdict::Vlan { .. } => "vlan",
            Verdict::Reply(_) => "reply",
            Verdict::Drop { error: None, .. } => "drop",
            Verdict::Drop { error: Some(_), .. } => "told",
        };
        *self.verdicts.entry(name).or_default() += 1;
        if let Verdict::Drop { reason, .. } = &done.verdict
            && !done.refused
        {
            *self.reasons.entry(reason.name()).or_default() += 1;
        }
    }

    /// Merges the counts of another run.
    pub(crate) fn with(mut self, other: &Self) -> Self {
        self.packets += other.packets;
        self.fast += other.fast;
        let maps = [
            (&mut self.verdicts, &other.verdicts),
            (&mut self.reasons, &other.reasons),
        ];
        for (map, more) in maps {
            for (name, count) in more {
                *map.entry(name).or_default() += count;
            }
        }
        self
    }

    /// The outcomes that occurred fewer than `least` times per `PACKETS` packets.
    pub(crate) fn rare(&self, least: usize) -> Vec<&'static str> {
        let least = least * self.packets / super::PACKETS;
        let reasons = Reason::ALL.iter().map(|reason| reason.name());
        let often = |name: &&str| {
            let count = self.reasons.get(name).or(self.verdicts.get(name));
            count.is_some_and(|count| *count >= least)
        };
        reasons.chain(VERDICTS).filter(|name| !often(name)).collect()
    }
}

impl fmt::Display for Statistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} packets, {} by the fast path", self.packets, self.fast)?;
        writeln!(f, "{:?}", self.verdicts)?;
        write!(f, "{:?}", self.reasons)
    }
}
