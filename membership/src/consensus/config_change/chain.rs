//! The chain of configuration changes from a trusted base to the highest verified version. Changes older than the
//! retention window are folded into the base.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, de};

use super::cluster_config::Recovery;
use super::{ClusterConfig, DecidedChange, encoded};
use crate::record::Digest;
use crate::wire::versions::FIRST;

/// The number of changes retained. A node that missed more cannot catch up.
pub(super) const WINDOW: usize = 256;
/// Maximum branches followed at once. There are several only if a quorum accepted two changes for one version.
const BRANCHES_MAX: usize = 4;
/// Maximum candidates examined per version.
const CANDIDATES_MAX: usize = 64;
/// Maximum invalid changes cached, to avoid verifying them again.
const REFUSED_MAX: usize = 1_024;

/// The result of merging configuration changes into a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MergeOutcome {
    /// The current configuration changed.
    pub changed: bool,
    /// A version for which two changes were decided, because an anchor's disk was copied or restored.
    pub forked: Option<u64>,
    /// The highest version seen, if changes leading to it are missing.
    pub missing: Option<u64>,
}

/// The cluster configuration, with the recent changes that produced it.
#[derive(Debug, Clone)]
pub struct Chain {
    base: ClusterConfig,
    steps: Vec<DecidedChange>,
    current: ClusterConfig,
    refused: BTreeSet<Digest>,
}

/// The form of a chain on disk and in join responses, where it is always the last field. Releases that predate the
/// `wire` field stop reading after `steps`, and write nothing after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoredChain {
    base: ClusterConfig,
    steps: Vec<DecidedChange>,
    /// The wire version at the base.
    wire: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery: Option<Recovery>,
}

impl<'de> Deserialize<'de> for StoredChain {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("Kept", &["base", "steps", "wire", "recovery"], StoredChainVisitor)
    }
}

struct StoredChainVisitor;

impl<'de> de::Visitor<'de> for StoredChainVisitor {
    type Value = StoredChain;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a chain of decrees")
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut parts: A) -> Result<StoredChain, A::Error> {
        let missing = |place| move || de::Error::invalid_length(place, &Self);
        let base: ClusterConfig = parts.next_element()?.ok_or_else(missing(0))?;
        let steps = parts.next_element()?.ok_or_else(missing(1))?;
        // Default to the first wire version: a release that omits this field cannot have raised the version.
        let wire = parts.next_element().ok().flatten().unwrap_or(FIRST);
        let recovery: Option<Recovery> = parts.next_element().ok().flatten().flatten();
        let mut base = base.with_wire(wire);
        base.recovery = recovery.clone().unwrap_or_default();
        Ok(StoredChain {
            base,
            steps,
            wire,
            recovery,
        })
    }
}

#[derive(Debug, Clone)]
struct Branch {
    config: ClusterConfig,
    steps: Vec<DecidedChange>,
}

impl Chain {
    /// Starts a chain from a trusted configuration.
    #[must_use]
    pub fn new(base: ClusterConfig) -> Self {
        Self {
            current: base.clone(),
            base,
            steps: Vec::new(),
            refused: BTreeSet::new(),
        }
    }

    /// Restores a chain from the output of `to_stored`. Changes that fail verification are skipped.
    #[must_use]
    pub fn restore(kept: StoredChain) -> Self {
        let mut chain = Self::new(kept.base);
        chain.merge(&kept.steps);
        chain
    }

    /// Returns the form to persist.
    #[must_use]
    pub fn to_stored(&self) -> StoredChain {
        StoredChain {
            base: self.base.clone(),
            steps: self.steps.clone(),
            wire: self.base.wire(),
            recovery: (self.base.recovered_at() > 0).then(|| self.base.recovery.clone()),
        }
    }

    /// The current configuration.
    #[must_use]
    pub fn current(&self) -> &ClusterConfig {
        &self.current
    }

    /// The retained changes, in ascending order.
    #[must_use]
    pub fn changes(&self) -> &[DecidedChange] {
        &self.steps
    }

    /// The retained changes after `version`.
    #[must_use]
    pub fn since(&self, version: u64) -> Vec<DecidedChange> {
        let later = self.steps.iter().filter(|step| step.decree.version > version);
        later.cloned().collect()
    }

    /// Merges changes received in any order from untrusted sources. The longest verified branch wins, and on a tie the
    /// one with the higher digest, so that all nodes converge.
    pub fn merge<'a>(&mut self, found: impl IntoIterator<Item = &'a DecidedChange>) -> MergeOutcome {
        let mut fresh: BTreeMap<u64, Vec<&DecidedChange>> = BTreeMap::new();
        for decided in found.into_iter().filter(|decided| self.is_new(decided)) {
            let same = fresh.entry(decided.decree.version).or_default();
            if same.len() < CANDIDATES_MAX {
                same.push(decided);
            }
        }
        let (Some((&lowest, _)), Some((&highest, _))) = (fresh.first_key_value(), fresh.last_key_value()) else {
            return MergeOutcome::default();
        };
        let (best, forked) = self.best_branch(&fresh, lowest, highest);
        let missing = (highest > best.config.version().saturating_add(1)).then_some(highest);
        let changed = best.config.digest() != self.current.digest();
        (self.current, self.steps) = (best.config, best.steps);
        self.compact();
        MergeOutcome {
            changed,
            forked,
            missing,
        }
    }

    /// Whether a change is newer than the base, not in the chain, and not known to be invalid.
    fn is_new(&self, decided: &DecidedChange) -> bool {
        let version = decided.decree.version;
        if version <= self.base.version() {
            return false;
        }
        let place = usize::try_from(version - self.base.version() - 1).ok();
        let held = place.and_then(|place| self.steps.get(place));
        held.is_none_or(|held| held.decree != decided.decree) && !self.refused.contains(&change_digest(decided))
    }

    fn best_branch(
        &mut self,
        fresh: &BTreeMap<u64, Vec<&DecidedChange>>,
        lowest: u64,
        highest: u64,
    ) -> (Branch, Option<u64>) {
        let mut branches = vec![self.up_to(lowest.saturating_sub(1))];
        let mut forked = None;
        let mut version = branches.first().map_or(lowest, |branch| branch.config.version());
        while version < highest.max(self.current.version()) {
            version += 1;
            let own = self.steps.iter().find(|step| step.decree.version == version).cloned();
            let known = own.is_some();
            let candidates: Vec<&DecidedChange> = own
                .iter()
                .chain(fresh.get(&version).into_iter().flatten().copied())
                .collect();
            let mut next: BTreeMap<Digest, Branch> = BTreeMap::new();
            for (place, candidate) in candidates.into_iter().enumerate() {
                for branch in &branches {
                    if candidate.decree.previous != branch.config.digest() {
                        continue;
                    }
                    let checked = if known && place == 0 {
                        branch.config.apply(&candidate.decree)
                    } else {
                        branch.config.verify_and_apply(candidate)
                    };
                    match checked {
                        Ok(config) => drop(
                            next.entry(config.digest())
                                .or_insert_with(|| branch.extended(config, candidate)),
                        ),
                        Err(_) if self.refused.len() < REFUSED_MAX => {
                            self.refused.insert(change_digest(candidate));
                        }
                        Err(_) => {}
                    }
                }
            }
            if next.is_empty() {
                break;
            }
            if next.len() > 1 {
                forked = Some(version);
            }
            branches = next.into_values().rev().take(BRANCHES_MAX).collect();
        }
        // `branches` is never empty: it starts with one branch and is only replaced by a non-empty set.
        let best = branches.into_iter().max_by_key(|branch| branch.config.digest());
        (best.unwrap_or_else(|| self.up_to(u64::MAX)), forked)
    }

    /// This chain's branch, truncated after `version`.
    fn up_to(&self, version: u64) -> Branch {
        let steps = self.steps.iter().filter(|step| step.decree.version <= version).cloned();
        if version >= self.current.version() {
            return Branch {
                config: self.current.clone(),
                steps: steps.collect(),
            };
        }
        let mut branch = Branch {
            config: self.base.clone(),
            steps: Vec::new(),
        };
        for step in steps {
            if let Ok(config) = branch.config.apply(&step.decree) {
                branch = branch.extended(config, &step);
            }
        }
        branch
    }

    fn compact(&mut self) {
        while self.steps.len() > WINDOW {
            let oldest = self.steps.remove(0);
            if let Ok(base) = self.base.apply(&oldest.decree) {
                self.base = base;
            }
        }
    }
}

impl Branch {
    fn extended(&self, standing: ClusterConfig, step: &DecidedChange) -> Self {
        let mut steps = self.steps.clone();
        steps.push(step.clone());
        Self {
            config: standing,
            steps,
        }
    }
}

fn change_digest(decided: &DecidedChange) -> Digest {
    Digest::of(&[&encoded(decided)])
}
