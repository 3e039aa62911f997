//! Lowers the steps of chains.

use datapath_common::StationKey;
use datapath_common::step::{self as map, STEP_APPLIANCE, STEP_MIRRORS, STEP_OPEN, STEP_STATEFUL, STEP_WRITES};
use overlay::forwarding::chain::{Step, StepAction};
use overlay::function::{Capability, FunctionManifest, Hook};
use overlay::name::{Mac, Vni};

use super::flag;

/// Lowers a step. Appliance instances inherit their health from `previous`, the entry that is being replaced.
pub(crate) fn lower(step: &Step, domain: u32, previous: &map::Step) -> map::Step {
    let mut entry = map::Step {
        id: step.id,
        revision: step.revision,
        domain,
        flags: flag(step.fails_open, STEP_OPEN),
        budget: u32::MAX,
        ..map::Step::ZERO
    };
    match &step.action {
        StepAction::Function(call) => {
            entry.flags |= function_flags(&call.manifest);
            entry.budget = call.budget;
            entry.instances[0].ports[0] = call.mirror.map_or(StationKey::ZERO, station);
        }
        StepAction::Appliance { instances, checked } => {
            entry.flags |= STEP_APPLIANCE | STEP_STATEFUL;
            for (entry, instance) in entry.instances.iter_mut().zip(instances) {
                let missed = previous
                    .instances
                    .iter()
                    .find(|it| *checked && it.id == instance.id)
                    .map_or(0, |it| it.missed);
                *entry = map::Instance {
                    id: instance.id,
                    missed,
                    ports: instance.ports.map(station),
                };
            }
        }
        StepAction::Unavailable => {}
    }
    entry
}

pub(crate) fn function_flags(manifest: &FunctionManifest) -> u32 {
    flag(manifest.hook == Hook::Flow, STEP_STATEFUL)
        | flag(manifest.capabilities.contains(&Capability::Write), STEP_WRITES)
        | flag(manifest.capabilities.contains(&Capability::Mirror), STEP_MIRRORS)
}

fn station((vni, mac): (Vni, Mac)) -> StationKey {
    StationKey {
        vni: vni.get(),
        mac: mac.octets(),
        zero: [0; 2],
    }
}
