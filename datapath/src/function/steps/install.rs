//! Installs one step of a chain in a slot.

use aya::maps::{IterableMap as _, PerCpuValues};
use datapath_common::step::{self as map, StepCounts};
use overlay::forwarding::chain::{Call, Step, StepAction};
use overlay::object::FunctionSpec;

use super::Steps;
use super::status::StepProblem;
use crate::bpf::maps::Maps;
use crate::bpf::object;
use crate::error::Error;
use crate::function::instance::{self, Counters};
use crate::function::verifier::Program;
use crate::lower::steps::lower;

pub(super) struct Installed {
    pub(super) step: Step,
    pub(super) slot: u32,
    pub(super) flags: u32,
    /// On error, the slot has no program and the datapath applies the fail mode.
    pub(super) loaded: Result<Counters, StepProblem>,
}

impl Steps {
    /// Takes the step from `old` if it is unchanged, so that its maps and counters continue.
    pub(super) fn install(
        &mut self,
        maps: &Maps,
        domain: u32,
        step: &Step,
        old: &mut Vec<Installed>,
    ) -> Result<Installed, Error> {
        let mut installed = match old
            .iter()
            .position(|it| it.step.id == step.id)
            .map(|index| old.swap_remove(index))
        {
            Some(same) if same.step == *step && !matches!(same.loaded, Err(StepProblem::PackageMissing)) => {
                return Ok(same);
            }
            Some(same) if same.step == *step => same,
            old => self.allocate(maps, domain, step, old.map(|it| it.slot))?,
        };
        self.fill(maps, &mut installed).map(|()| installed)
    }

    /// Loads the functions whose package was missing.
    pub(crate) fn retry(&mut self, maps: &Maps) -> Result<(), Error> {
        let mut domains = std::mem::take(&mut self.domains);
        let steps = domains.values_mut().flat_map(|it| it.chains.values_mut()).flatten();
        let result = steps
            .filter(|it| matches!(it.loaded, Err(StepProblem::PackageMissing)))
            .try_for_each(|it| self.fill(maps, it));
        self.domains = domains;
        result
    }

    fn fill(&mut self, maps: &Maps, installed: &mut Installed) -> Result<(), Error> {
        if let StepAction::Function(call) = &installed.step.action {
            installed.loaded = match self.load(call) {
                Ok((program, counters)) => {
                    maps.step_programs
                        .put(&[(installed.slot, program.fd())])
                        .map_err(|stopped| stopped.error)?;
                    self.slots.set(installed.slot, maps.step_programs.get(&installed.slot)?);
                    Ok(counters)
                }
                Err(problem) => Err(problem),
            };
        }
        Ok(())
    }

    fn allocate(&mut self, maps: &Maps, domain: u32, step: &Step, old: Option<u32>) -> Result<Installed, Error> {
        // After a restart `old` is `None`, so search all slots for the step's previous entry.
        let candidates = old.into_iter().chain(self.slots.iter().map(|(slot, _)| slot));
        let is_same = |other: &map::Step| (other.domain, other.id) == (domain, step.id);
        let previous = candidates
            .filter_map(|slot| maps.steps.get(&slot).ok()?)
            .chain(self.former.values().copied())
            .find(is_same);
        let former_slot = self
            .slots
            .free(domain, |slot| self.former.get(&slot).is_some_and(is_same));
        let slot = former_slot.or_else(|| self.slots.free(domain, |slot| !self.former.contains_key(&slot)));
        let (slot, entry) = (
            slot.ok_or(Error::Full { table: "STEPS" })?,
            lower(step, domain, &previous.unwrap_or(map::Step::ZERO)),
        );
        let reset = self.counts.get(&slot, 0).and_then(|cpus| {
            self.counts
                .set(slot, PerCpuValues::try_from(vec![StepCounts::ZERO; cpus.len()])?, 0)
        });
        reset.map_err(Error::map("write", "STEP_COUNTS"))?;
        maps.step_programs
            .remove(&[slot])
            .and_then(|()| maps.steps.put(&[(slot, entry)]))
            .map_err(|stopped| stopped.error)?;
        self.slots.insert(slot, domain, None);
        Ok(Installed {
            step: step.clone(),
            slot,
            flags: entry.flags,
            loaded: Ok(Counters::default()),
        })
    }

    fn load(&self, call: &Call) -> Result<(Program, Counters), StepProblem> {
        let object = match &call.package {
            None => object::builtin(call.manifest.name.as_str())
                .ok_or(StepProblem::PackageMissing)?
                .to_vec(),
            Some(spec) => {
                match FunctionSpec::of_package(&(self.packages)(&spec.digest).ok_or(StepProblem::PackageMissing)?) {
                    Ok((found, object)) if found == *spec => object,
                    Ok(_) => {
                        return Err(StepProblem::LoadFailed(
                            "the Function's signer or manifest differs from its package".into(),
                        ));
                    }
                    Err(error) => return Err(StepProblem::LoadFailed(error.to_string())),
                }
            }
        };
        instance::load(&object, &call.manifest, &call.config, self.context.map())
            .map_err(|error| StepProblem::LoadFailed(error.to_string()))
    }
}
