//! Rules for functions and chains.

use std::collections::BTreeSet;

use membership::id::Label;

use super::refusal::{Refusal, Rule};
use crate::admission::state::contents::Contents;
use crate::admission::state::lookup::group;
use crate::function::{Capability, Config, ConfigError, Signer};
use crate::object::chain::{ChainStep, FunctionName};
use crate::object::{FunctionSpec, Object, Spec};

/// Why a function or chain is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainFault {
    #[error("{0}")]
    Field(&'static str),
    #[error("untrusted signer: {0} is not in the Domain's trustedSigners")]
    Untrusted(Signer),
    #[error("there is no Function {0} in this domain; push it first, or write builtin/NAME for a bundled function")]
    NoFunction(FunctionName),
    #[error("there is no Endpoint {0} in this domain")]
    NoEndpoint(Label),
    #[error("endpoint {0} is listed twice")]
    Repeated(Label),
    #[error("config: {0}")]
    Config(#[from] ConfigError),
    #[error("this package does not fit Chain {0}: {1}")]
    Breaks(Label, Box<Self>),
}

pub(crate) fn check(before: &Contents, after: &Contents, part: &[(usize, &Object)]) -> Vec<Refusal> {
    let steps = after
        .chains
        .iter()
        .flat_map(|(chain, it)| it.steps.iter().map(move |step| (chain, step)));
    let users = group(steps.filter_map(|user| match &user.1.function {
        Some(FunctionName::Pushed(name)) => Some((name, user)),
        _ => None,
    }));
    let refusals = part.iter().filter_map(|(index, object)| {
        let (path, fault) = match &object.spec {
            Spec::Function(spec) if before.functions.get(&object.name) != Some(spec) => {
                let users = users.get(&object.name).map_or(&[][..], Vec::as_slice);
                (String::new(), function(after, users, spec).err()?)
            }
            Spec::Chain(spec) if spec.steps.is_empty() => (
                "spec.steps".into(),
                ChainFault::Field("a chain needs at least one step"),
            ),
            Spec::Chain(spec) => spec
                .steps
                .iter()
                .enumerate()
                .find_map(|(at, it)| Some((format!("spec.steps[{at}]"), step(after, it).err()?)))?,
            _ => return None,
        };
        Some(Refusal::new(*index, path, Rule::Chain(fault)))
    });
    refusals.collect()
}

/// `users` are the steps that call the function, each with its chain.
fn function(contents: &Contents, users: &[(&Label, &ChainStep)], spec: &FunctionSpec) -> Result<(), ChainFault> {
    if contents
        .spec
        .as_ref()
        .is_some_and(|domain| !domain.trusted_signers.contains(&spec.signer))
    {
        return Err(ChainFault::Untrusted(spec.signer));
    }
    users.iter().try_for_each(|&(chain, it)| {
        step(contents, it).map_err(|fault| ChainFault::Breaks(chain.clone(), fault.into()))
    })
}

fn step(contents: &Contents, step: &ChainStep) -> Result<(), ChainFault> {
    let mut seen = BTreeSet::new();
    for name in step.appliance_ports().chain(&step.mirror_to) {
        contents
            .endpoints
            .get(name)
            .ok_or_else(|| ChainFault::NoEndpoint(name.clone()))?;
        if !seen.insert(name) {
            return Err(ChainFault::Repeated(name.clone()));
        }
    }
    Err(ChainFault::Field(match (&step.function, &step.appliance) {
        (Some(name), None) => {
            let (manifest, _) = name
                .resolve(&contents.functions)
                .ok_or_else(|| ChainFault::NoFunction(name.clone()))?;
            Config::new(manifest, &step.config)?;
            match (manifest.capabilities.contains(&Capability::Mirror), &step.mirror_to) {
                (true, None) => "the function mirrors packets, so the step needs mirrorTo",
                (false, Some(_)) => "mirrorTo needs a function with the capability mirror",
                _ => return Ok(()),
            }
        }
        (None, Some(appliance)) if appliance.instances.is_empty() => "an appliance needs at least one instance",
        (None, Some(_)) if step.config.is_empty() && step.mirror_to.is_none() && step.time_budget.is_none() => {
            return Ok(());
        }
        (None, Some(_)) => "config, mirrorTo and timeBudget apply only to functions",
        _ => "a step needs either function or appliance",
    }))
}
