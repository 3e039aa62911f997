//! Adds the hosts' counters and problems to the status of chains.

use std::time::Duration;

use datapath::{StepProblem, StepReport};
use futures::future::join_all;
use membership::id::Label;
use overlay::forwarding::ConditionReason;
use overlay::object::{ChainSpec, Kind};
use serde::Deserialize as _;

use crate::api::types::chain::StepStatus;
use crate::api::types::error::ApiError;
use crate::api::types::{Condition, Object};
use crate::context::Context;
use crate::display::node_names;
use crate::reconcile::Handle;
use crate::rpc::Client;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Fills in the step status of Chain objects. `objects` must be of one kind and grouped by domain.
pub(crate) async fn add_step_status(context: &Context, kind: Kind, objects: &mut [Object]) {
    if kind == Kind::Chain {
        join_all(Vec::from_iter(
            objects
                .chunk_by_mut(|a, b| a.domain == b.domain)
                .map(|chains| add_for_domain(context, chains)),
        ))
        .await;
    }
}

async fn add_for_domain(context: &Context, chains: &mut [Object]) -> Option<()> {
    let domain: Label = chains.first()?.domain.parse().ok()?;
    let hosts = Vec::from_iter(context.hosts(&domain));
    let answers = join_all(
        hosts
            .iter()
            .map(|host| Client::new(context, *host, CALL_TIMEOUT).steps(domain.clone())),
    )
    .await;
    let names = node_names(&hosts, &context.views.node_names());
    let reports = names.iter().zip(&answers).flat_map(|(host, answer)| {
        let reports = answer.as_deref().unwrap_or_default();
        reports.iter().map(move |it| (host, it))
    });
    for chain in chains {
        for (index, step) in ChainSpec::deserialize(&chain.spec).ok()?.steps.iter().enumerate() {
            let own = reports.clone().filter(|(_, it)| {
                it.chain().as_str() == chain.name && it.position() == index && it.name == step.name()
            });
            chain.status.steps.push(sum(step.name(), own.clone().map(|(_, it)| it)));
            chain
                .status
                .conditions
                .extend(own.flat_map(|(host, it)| conditions(host, it)));
        }
    }
    Some(())
}

/// The chains of a domain whose steps have problems on this host, with a message for each.
pub(crate) async fn problems(reconcile: &Handle, host: &str, domain: Label) -> Result<Vec<(Label, String)>, ApiError> {
    let all = reconcile.with_datapath(|it| it.steps()).await?;
    let own = all.iter().filter(|it| *it.domain() == domain);
    let problems = own.flat_map(|step| conditions(host, step).map(|it| (step.chain().clone(), it.message)));
    Ok(problems.collect())
}

fn sum<'a>(name: String, reports: impl Iterator<Item = &'a StepReport>) -> StepStatus {
    let (mut status, mut samples) = (
        StepStatus {
            name,
            ..StepStatus::default()
        },
        0,
    );
    for report in reports {
        status.packets += report.packets;
        status.drops += report.drops;
        status.failures += report.failures;
        status.nanoseconds += report.nanoseconds;
        samples += report.samples;
        for (name, count) in &report.counters {
            status
                .counters
                .entry(name.clone())
                .and_modify(|it| *it = it.wrapping_add(*count))
                .or_insert(*count);
        }
        for (name, healthy) in &report.instances {
            *status.instances.entry(name.clone()).or_insert(true) &= healthy;
        }
    }
    status.nanoseconds /= samples.max(1);
    status
}

fn conditions(host: &str, report: &StepReport) -> impl Iterator<Item = Condition> {
    let problem = report.problem.iter().map(|problem| {
        let reason = match problem {
            StepProblem::PackageMissing => ConditionReason::PackageMissing,
            StepProblem::LoadFailed(_) => ConditionReason::LoadFailed,
            StepProblem::OverBudget => ConditionReason::OverBudget,
        };
        (reason, problem.to_string())
    });
    let unhealthy = report
        .instances
        .iter()
        .filter(|(_, healthy)| !**healthy)
        .map(|(name, _)| {
            (
                ConditionReason::InstanceUnhealthy,
                format!("instance {name} does not pass the health probe, a ping from 169.254.0.1 to 169.254.0.2"),
            )
        });
    problem.chain(unhealthy).map(move |(reason, text)| {
        Condition::new(
            reason,
            format!("step {} ({}) on {host}: {text}", report.position(), report.name),
        )
    })
}
