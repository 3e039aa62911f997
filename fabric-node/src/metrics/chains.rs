//! The metrics of this host's chain steps.

use std::fmt;

use datapath::StepReport;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use super::MetricWriter;

pub(super) fn write(reports: &[StepReport], page: &mut MetricWriter<'_>) -> fmt::Result {
    let positions: Vec<_> = reports.iter().map(|it| it.position().to_string()).collect();
    let steps = reports.iter().zip(&positions).map(|(it, step)| {
        (
            [
                ("domain", it.domain().as_str()),
                ("chain", it.chain().as_str()),
                ("step", step),
                ("name", &it.name),
            ],
            it,
        )
    });
    let each = |field: fn(&StepReport) -> u64| steps.clone().map(move |(labels, it)| (labels, field(it)));
    page.counters("chain_packets", "Packets that reached a step", each(|it| it.packets))?;
    page.counters("chain_drops", "Packets that it dropped", each(|it| it.drops))?;
    page.counters(
        "chain_failures",
        "Packets that its fail mode decided",
        each(|it| it.failures),
    )?;
    page.counters("chain_samples", "Packets that were timed", each(|it| it.samples))?;
    let times = each(|it| it.nanoseconds).map(|(labels, it)| (labels, ConstCounter::new(it as f64 / 1e9)));
    page.family(
        "chain_sampled_seconds",
        "Total time of the timed packets",
        MetricType::Counter,
        times,
    )?;
    let counters = steps.clone().flat_map(|([a, b, c, d], it)| {
        it.counters
            .iter()
            .map(move |(name, count)| ([a, b, c, d, ("counter", name)], *count))
    });
    page.counters("chain_counter", "A function's own counters", counters)?;
    let instances = steps.flat_map(|([a, b, c, d], it)| {
        it.instances
            .iter()
            .map(move |(name, up)| ([a, b, c, d, ("endpoint", name)], f64::from(*up)))
    });
    page.gauges(
        "chain_instance_healthy",
        "Whether an appliance instance passes this host's probes",
        instances,
    )
}
