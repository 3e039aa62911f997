//! Resolves the steps of chains, and finds the chains of each port.

use std::collections::BTreeMap;

use membership::id::Label;

use super::endpoints::CompiledEndpoint;
use crate::forwarding::Port;
use crate::forwarding::chain::{Call, Chains, Instance, PortChains, Step, StepAction};
use crate::forwarding::condition::{Cause, Report};
use crate::function::Config;
use crate::object::Kind;
use crate::object::chain::{ChainDirection, ChainStep, STEPS_MAX, StepFailMode};
use crate::types::hash::Hash;
use crate::types::name::{EndpointName, Mac, Vni};
use crate::view::View;

const DEFAULT_BUDGET: u32 = 100_000;

type Endpoints<'a> = BTreeMap<EndpointName, CompiledEndpoint<'a>>;

pub(super) fn resolve(view: &View, endpoints: &Endpoints<'_>, report: &mut Report) -> Chains {
    let chains = view.chains.iter().map(|(name, spec)| {
        for target in spec.targets().filter(|it| fdb_key(endpoints, it).is_none()) {
            report.add(Kind::Chain, name.as_str(), &Cause::TargetDetached(target.clone()));
        }
        let steps = spec.steps.iter().enumerate().map(|(index, it)| {
            let action = action(view, endpoints, it).unwrap_or_else(|cause| {
                report.add(Kind::Chain, name.as_str(), &cause);
                StepAction::Unavailable
            });
            step(name, &spec.steps[..index], it, action)
        });
        (name.clone(), steps.collect())
    });
    chains.collect()
}

fn step(chain: &Label, earlier: &[ChainStep], spec: &ChainStep, action: StepAction) -> Step {
    let occurrence = earlier
        .iter()
        .filter(|it| it.function == spec.function)
        .count()
        .to_string();
    let code = match &action {
        StepAction::Function(call) => call
            .package
            .as_ref()
            .map_or_else(|| call.manifest.version.clone(), |it| it.digest.into()),
        StepAction::Appliance { .. } | StepAction::Unavailable => String::new(),
    };
    Step {
        id: hash(&[chain.as_str(), &spec.name(), &occurrence, &code]),
        revision: hash(&[&serde_json::json!(spec.config).to_string()]),
        name: spec.name(),
        fails_open: spec.fail_mode == StepFailMode::Open,
        action,
    }
}

fn action(view: &View, endpoints: &Endpoints<'_>, step: &ChainStep) -> Result<StepAction, Cause> {
    let Some(name) = &step.function else {
        let instances = step
            .appliance
            .iter()
            .flat_map(|it| it.instances.iter())
            .filter_map(|it| {
                let ports = [fdb_key(endpoints, &it.input)?, fdb_key(endpoints, &it.out)?];
                Some(Instance {
                    name: it.input.clone(),
                    id: hash(&[it.input.as_str()]),
                    ports,
                })
            });
        let checked = step.appliance.as_ref().and_then(|it| it.health_check).unwrap_or(true);
        return Ok(StepAction::Appliance {
            instances: instances.collect(),
            checked,
        });
    };
    let (manifest, package) = name
        .resolve(&view.functions)
        .ok_or_else(|| Cause::NoFunction(name.clone()))?;
    if package.is_some_and(|it| !view.spec.trusted_signers.contains(&it.signer)) {
        return Err(Cause::UntrustedSigner(name.clone()));
    }
    Ok(StepAction::Function(Box::new(Call {
        config: Config::new(manifest, &step.config).map_err(|error| Cause::InvalidConfig(name.clone(), error))?,
        manifest: manifest.clone(),
        package: package.cloned(),
        budget: step.time_budget.map_or(DEFAULT_BUDGET, |it| it.0),
        mirror: step.mirror_to.as_ref().and_then(|it| fdb_key(endpoints, it)),
    })))
}

/// Gives each port its chains.
pub(super) fn select(
    view: &View,
    endpoints: &Endpoints<'_>,
    ports: &mut BTreeMap<EndpointName, Port>,
    report: &mut Report,
) {
    let steps = || view.chains.values().flat_map(|it| it.steps.iter());
    for (name, endpoint) in endpoints.iter().take_while(|_| !view.chains.is_empty()) {
        let appliance = steps().flat_map(ChainStep::appliance_ports).any(|it| it == name);
        // An editor can make any endpoint an appliance port, so only an admin's chain exempts it from protected ones.
        let protected = || {
            view.chains
                .values()
                .filter(|it| it.protected)
                .flat_map(|it| it.steps.iter())
        };
        let exempt = appliance && protected().flat_map(ChainStep::appliance_ports).any(|it| it == name);
        let selected_by = [ChainDirection::Egress, ChainDirection::Ingress].map(|opposite| {
            let chains = view.chains_of(endpoint.labels, opposite);
            let chains = chains.filter(|(_, it)| !appliance || it.protected && !exempt);
            if chains.clone().map(|(_, it)| it.steps.len()).sum::<usize>() > STEPS_MAX {
                report.endpoint(name, &Cause::TooManySteps);
            }
            chains.map(|(name, _)| name.clone()).collect()
        });
        if let Some(port) = ports.get_mut(name) {
            let mirror = steps().any(|it| it.mirror_to.as_ref() == Some(name));
            port.options.chains = PortChains {
                selected_by,
                appliance,
                mirror,
            };
        }
    }
}

fn fdb_key(endpoints: &Endpoints<'_>, name: &Label) -> Option<(Vni, Mac)> {
    endpoints
        .get(name)
        .filter(|it| it.attachment.is_some())
        .map(|it| (it.vni, it.mac))
}

fn hash(parts: &[&str]) -> u32 {
    (Hash::of("chain", parts).to_u64() as u32).max(1)
}
