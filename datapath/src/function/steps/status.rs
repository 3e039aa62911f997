//! The counters and problems of this host's steps.

use std::collections::BTreeMap;

use datapath_common::step::{MISSED_MAX, Step, StepCounts};
use membership::id::Label;
use overlay::forwarding::chain::StepAction;
use overlay::name::DomainName;
use serde::{Deserialize, Serialize};

use super::Steps;
use super::install::Installed;
use crate::bpf::maps::Maps;
use crate::error::Error;

/// How long a suspension is reported after its end, in seconds.
const SUSPENSION_SHOWN: u32 = 60;

/// The status of one step on one host. Nodes exchange it, so its fields are part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepReport {
    /// Its domain, chain and position.
    pub place: (DomainName, Label, usize),
    /// The function's name, or `appliance`.
    pub name: String,
    /// Packets that reached it.
    pub packets: u64,
    /// Packets that it dropped.
    pub drops: u64,
    /// Packets that were handled by its fail mode.
    pub failures: u64,
    /// Packets whose processing time was measured.
    pub samples: u64,
    /// The total processing time of the sampled packets.
    pub nanoseconds: u64,
    /// The function's own counters.
    pub counters: BTreeMap<String, u64>,
    /// Whether each appliance instance is healthy.
    pub instances: BTreeMap<String, bool>,
    /// Why its fail mode applies.
    pub problem: Option<StepProblem>,
}

impl StepReport {
    #[must_use]
    pub fn domain(&self) -> &DomainName {
        &self.place.0
    }

    #[must_use]
    pub fn chain(&self) -> &Label {
        &self.place.1
    }

    /// The step's index in its chain.
    #[must_use]
    pub fn position(&self) -> usize {
        self.place.2
    }
}

/// Why a function does not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StepProblem {
    /// This host does not have the package.
    #[error("its package is missing; push it again if no reachable node has it")]
    PackageMissing,
    /// This host could not load the package.
    #[error("it cannot be loaded: {0}")]
    LoadFailed(String),
    /// The function was recently suspended for exceeding its time budget.
    #[error("it exceeded its timeBudget within the last minute and was suspended")]
    OverBudget,
}

impl Steps {
    /// Returns the status of every installed step. `now` is in seconds of the monotonic clock.
    pub(crate) fn reports(&self, maps: &Maps, now: u32) -> Result<Vec<StepReport>, Error> {
        let chains = self
            .domains
            .iter()
            .flat_map(|(domain, it)| it.chains.iter().map(move |(name, steps)| (domain, name, steps)));
        let steps = chains.flat_map(|(domain, name, steps)| {
            steps
                .iter()
                .enumerate()
                .map(|(index, it)| ((domain.clone(), name.clone(), index), it))
        });
        steps.map(|(place, it)| self.report(maps, place, it, now)).collect()
    }

    fn report(
        &self,
        maps: &Maps,
        place: (DomainName, Label, usize),
        it: &Installed,
        now: u32,
    ) -> Result<StepReport, Error> {
        let entry = maps.steps.get(&it.slot)?.unwrap_or(Step::ZERO);
        let cpus = self
            .counts
            .get(&it.slot, 0)
            .map_err(Error::map("read", "STEP_COUNTS"))?;
        let sum = |field: fn(&StepCounts) -> u64| cpus.iter().map(field).sum();
        let instances = if let StepAction::Appliance { instances, .. } = &it.step.action {
            &instances[..]
        } else {
            &[]
        };
        let suspended = entry.suspended != 0 && now < entry.suspended + SUSPENSION_SHOWN;
        Ok(StepReport {
            place,
            name: it.step.name.clone(),
            packets: sum(|it| it.packets),
            drops: sum(|it| it.drops),
            failures: sum(|it| it.failures),
            samples: sum(|it| it.samples),
            nanoseconds: sum(|it| it.nanoseconds),
            counters: it.loaded.iter().flat_map(|it| it.read()).collect(),
            instances: instances
                .iter()
                .zip(entry.instances)
                .map(|(it, entry)| (it.name.to_string(), entry.missed <= MISSED_MAX))
                .collect(),
            problem: it
                .loaded
                .as_ref()
                .err()
                .cloned()
                .or(suspended.then_some(StepProblem::OverBudget)),
        })
    }
}
