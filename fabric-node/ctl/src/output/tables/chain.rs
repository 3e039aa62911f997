//! The steps of a chain in `describe`.

use fabric_client::types::chain::StepStatus;

use super::{grid, joined, number, section};

pub(super) fn steps(steps: &[StepStatus]) -> String {
    if steps.is_empty() {
        return String::new();
    }
    let rows = steps.iter().enumerate().map(|(index, step)| {
        let counters = step.counters.iter().map(|(name, count)| format!("{name} {count}"));
        let instances = step
            .instances
            .iter()
            .map(|(name, healthy)| format!("{name} {}", if *healthy { "healthy" } else { "unhealthy" }));
        let mut row = vec![index.to_string(), step.name.clone()];
        row.extend([step.packets, step.drops, step.failures].map(|it| it.to_string()));
        row.push(number(
            (step.nanoseconds != 0).then(|| format!("{} ns", step.nanoseconds)),
        ));
        row.push(joined(&Vec::from_iter(counters.chain(instances))));
        row
    });
    section(
        "Steps",
        &grid(&["#", "NAME", "PACKETS", "DROPS", "FAILURES", "TIME", "DETAILS"], rows),
    )
}
