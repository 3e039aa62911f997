//! Checks the drop and audit counters against the model's per-packet expectations.

use std::collections::BTreeMap;

use datapath::{AuditCount, DropCount, MapWriter};
use overlay::forwarding::Direction;
use overlay::model::{Reason, Verdict};
use overlay::name::{DomainName, EndpointName, PolicyName};

use super::flow::TestPacket;
use super::functions::REFUSED;
use super::run::Expected;

type DropKey = (Option<DomainName>, Option<EndpointName>, &'static str);
type AuditKey = (DomainName, PolicyName, Direction, u16);
/// Packets and bytes.
type Sums<K> = BTreeMap<K, (u64, u64)>;

/// Drop and audit counters, each as the baseline and the expected increase.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    drops: [Sums<DropKey>; 2],
    audits: [Sums<AuditKey>; 2],
}

impl Counts {
    /// Takes a new baseline.
    pub(crate) fn begin(&mut self, maps: &MapWriter) {
        self.drops = [drops(maps), Sums::new()];
        self.audits = [audits(maps), Sums::new()];
    }

    /// Records a packet's expected counts. Audit rules are not evaluated on the fast path (`fast`). A packet that is
    /// dropped after the flow lookup does not reveal its path, so either audit count is accepted.
    pub(crate) fn add(&mut self, maps: &MapWriter, sent: &TestPacket, expected: &Expected, fast: bool) {
        let dropped = match &expected.verdict {
            _ if expected.refused => Some(REFUSED),
            Verdict::Drop { reason, .. } => Some(reason.name()),
            _ => None,
        };
        let owner = expected.account.owner.clone();
        if let Some(reason) = dropped {
            let (domain, endpoint) = owner.clone().unzip();
            add(
                &mut self.drops[1],
                (domain, endpoint.flatten(), reason),
                sent.packet.len(),
            );
        }
        if let Some((domain, _)) = &owner {
            for (endpoint, reason) in &expected.account.copies {
                let key = (Some(domain.clone()), Some(endpoint.clone()), reason.name());
                add(&mut self.drops[1], key, sent.packet.len());
            }
        }
        let Some((domain, _)) = owner.filter(|_| !fast && !expected.account.audits.is_empty()) else {
            return;
        };
        let behind = [Reason::Ecn.name(), Reason::NoRoute.name(), REFUSED];
        if dropped.is_some_and(|reason| behind.contains(&reason)) && differences(&self.audits, &audits(maps)).is_empty()
        {
            return;
        }
        for audit in &expected.account.audits {
            let key = (domain.clone(), audit.policy.clone(), audit.direction, audit.number);
            add(&mut self.audits[1], key, expected.account.length);
        }
    }

    /// Compares the actual counters with the expected ones.
    pub(crate) fn check(&self, maps: &MapWriter) -> Result<(), String> {
        let (drops, audits) = (drops(maps), audits(maps));
        let differs = differences(&self.drops, &drops);
        if !differs.is_empty() {
            return Err(format!("drops (baseline, expected, actual): {differs:#?}"));
        }
        let differs = differences(&self.audits, &audits);
        if differs.is_empty() {
            Ok(())
        } else {
            Err(format!("audits (baseline, expected, actual): {differs:#?}"))
        }
    }
}

fn add<K: Ord>(sums: &mut Sums<K>, key: K, bytes: usize) {
    let sum = sums.entry(key).or_default();
    *sum = (sum.0 + 1, sum.1 + bytes as u64);
}

fn drops(maps: &MapWriter) -> Sums<DropKey> {
    let counted = maps.drops().expect("counters can be read");
    let key = |of: &DropCount| (of.domain.clone(), of.endpoint.clone(), of.reason);
    // The workload interfaces do not exist, so flooded copies to them fail as `kernel`.
    let real = counted.iter().filter(|of| of.reason != "kernel");
    real.map(|of| (key(of), (of.packets, of.bytes))).collect()
}

fn audits(maps: &MapWriter) -> Sums<AuditKey> {
    let counted = maps.audits().expect("counters can be read");
    let key = |of: &AuditCount| (of.domain.clone(), of.policy.clone(), of.direction, of.number);
    counted.iter().map(|of| (key(of), (of.packets, of.bytes))).collect()
}

/// The mismatching keys, each with its baseline, expected and actual value.
fn differences<'a, K: Ord>(expected: &'a [Sums<K>; 2], is: &'a Sums<K>) -> BTreeMap<&'a K, [(u64, u64); 3]> {
    let [had, more] = expected;
    let keys = had.keys().chain(more.keys()).chain(is.keys());
    let of = |key: &K| {
        let [had, more, is] = [had, more, is].map(|sums| sums.get(key).copied().unwrap_or_default());
        [had, (had.0 + more.0, had.1 + more.1), is]
    };
    keys.map(|key| (key, of(key)))
        .filter(|(_, [_, has_to, is])| has_to != is)
        .collect()
}
