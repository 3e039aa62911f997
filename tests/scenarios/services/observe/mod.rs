//! Traces, flows, dry runs, captures and the flow log, compared with real traffic.

mod capture;
mod flows;
mod trace;

use std::process::Command;

use anyhow::{Result, ensure};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use serde_json::Value;

use super::site::{SELECTOR, Site};
use super::world::{HOSTS, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("computed_and_live_traces_agree_with_real_traffic", trace::agree),
        step("a_trace_names_the_rule_and_its_change", trace::blame),
        step("a_live_trace_finds_lost_packets_and_function_drops", trace::lost),
        step("bad_arguments_are_refused", trace::refusals),
        step("flows_have_names_translations_counters_and_rules", flows::list),
        step("drops_keep_their_rule_and_stay_in_their_domain", flows::drops),
        step("a_dry_run_lists_the_connections_that_it_cuts", flows::dry_run),
        step("the_flow_log_has_every_connection", flows::log),
        step("a_capture_is_readable_and_bounded", capture::capture),
        step("an_unresponsive_host_makes_results_partial", flows::partial),
    ]
}

/// Guests on all hosts, a gateway, a load balancer, and floating IPs for `two`.
fn site<'a>(world: &'a World, name: &str) -> Result<Site<'a>> {
    let site = Site::start(world, name, "vxlan", &HOSTS)?;
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
    site.float(&site.vms[1])?;
    site.outbound(&site.vms[2], site.snat()).connects()?;
    Ok(site)
}

/// `fabricctl` on fab1. `@` stands for the domain.
fn ctl(site: &Site<'_>, line: &str) -> Result<Command> {
    let mut command = Command::new(site.world.lab.binaries()?.join("fabricctl"));
    command.env("FABRIC_API", format!("unix:{}", site.tenant.socket("fab1").display()));
    command.args(line.replace('@', site.tenant.domain).split_whitespace());
    Ok(command)
}

/// Checks the exit code and some texts of both output streams, and returns standard output.
fn exits(site: &Site<'_>, code: i32, line: &str, texts: &[&str]) -> Result<String> {
    let output = ctl(site, line)?.output()?;
    let (out, err) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    ensure!(
        output.status.code() == Some(code),
        "{line}: {}: {out}{err}",
        output.status
    );
    contains(&format!("{out}{err}"), texts)?;
    Ok(out)
}

fn json(site: &Site<'_>, code: i32, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&exits(
        site,
        code,
        &format!("{line} -o json"),
        &[],
    )?)?)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
