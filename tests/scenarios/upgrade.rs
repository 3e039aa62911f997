//! A rolling upgrade of three nodes under traffic. `--long` starts from the previous release; the default run starts
//! from this build.

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::flow::check_connectivity;
use fabric_tests::lab::{Lab, Underlay, previous};
use fabric_tests::netns::output;
use fabric_tests::numbered::Numbered;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{on, step};

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
const DESCRIBED: &str = "
{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24, 'fd00::/64'], description: Büro}}
---
{kind: Endpoint, domain: red, name: spare, spec: {network: lan, description: Büro}}
---
{kind: Router, domain: red, name: core, spec: {networks: [lan], description: Büro}}";

const VERSION_7: &str = "
{kind: Network, domain: red, name: storage, spec: {subnets: [10.7.0.0/24], dhcp: {defaultRoute: false}}}
---
{kind: Endpoint, domain: red, name: named, spec: {network: lan, aliases: [www]}}
---
{kind: SecurityPolicy, domain: red, name: noted, spec: {appliesTo: {}, description: Büro}}";

const VERSION_8: &str = "
{kind: LoadBalancer, domain: red, name: proxy, spec: {network: lan, intercept: [198.51.100.1],
 ports: [{port: 80, nodePort: 30080}], backends: {selector: {}}}}";

pub(crate) fn main() -> ExitCode {
    on(
        "upgrade",
        || Lab::before_upgrade("upgrade", HOSTS.len()),
        vec![
            step("rolling_upgrade_loses_no_packet_and_no_object", rolling),
            step("new_fields_work_once_the_upgrade_is_finished", finished),
            step("newer_fields_need_their_cluster_version", newest),
        ],
    )
}

fn rolling(lab: &Lab) -> Result<()> {
    lab.limit_version("fab3", 2)?;
    let before = lab.converged_objects(&HOSTS)?;
    let web = |number: u8| lab.workload(&format!("red-web-{number}"));
    let streams = [(1, 2), (2, 3), (3, 1)].map(|(from, to)| Numbered::start(web(from)?, web(to)?));
    for host in HOSTS {
        lab.upgrade(host)?;
        lab.ctl(host, &["status", "--wait"])?;
        ensure!(lab.objects(host)? == before, "objects changed on {host}");
        if host == "fab2" {
            refuses_descriptions(lab, "upgrade fab3 or raise")?;
        }
    }
    streams.into_iter().try_for_each(|stream| stream?.all_arrived())
}

fn refuses_descriptions(lab: &Lab, remedy: &str) -> Result<()> {
    eventually(remedy, || {
        let output = lab.apply("fab1", DESCRIBED)?;
        let error = String::from_utf8_lossy(&output.stderr);
        let refused = error
            .lines()
            .filter(|line| line.contains("spec.description") && line.contains(remedy));
        ensure!(output.status.code() == Some(65) && refused.count() == 3, "{output:?}");
        Ok(())
    })
}

fn finished(lab: &Lab) -> Result<()> {
    lab.limit_version("fab3", 3)?;
    refuses_descriptions(lab, "is at 1: run")?;
    // Refused until every anchor sees the restarted node.
    let state = eventually("the upgrade finishes", || {
        lab.json("fab1", &["cluster", "upgrade", "--finish"])
    })?;
    ensure!(state["agreed"] == 3, "{state}");
    lab.must_apply("fab1", DESCRIBED)?;
    lab.converged(&HOSTS)?;
    lab.upgrade("fab2")?;
    for (kind, name) in [("network", "lan"), ("endpoint", "spare"), ("router", "core")] {
        let object = lab.json("fab2", &["get", kind, name, "-d", "red"])?;
        ensure!(object["spec"]["description"] == "Büro", "{object}");
    }
    check_connectivity(lab.workload("red-web-1")?, lab.workload("red-web-2")?)
}

fn newest(lab: &Lab) -> Result<()> {
    let finish = |version: u16| {
        lab.limit_version("fab3", version)?;
        eventually("the upgrade finishes", || {
            lab.json("fab1", &["cluster", "upgrade", "--finish"])
        })
    };
    ensure!(finish(6)?["agreed"] == 6);
    let output = lab.apply("fab1", VERSION_7)?;
    ensure!(output.status.code() == Some(65), "{output:?}");
    contains(
        &String::from_utf8(output.stderr)?,
        &["defaultRoute", "aliases", "description"],
    )?;
    ensure!(finish(7)?["agreed"] == 7);
    lab.must_apply("fab1", VERSION_7)?;
    let output = lab.apply("fab1", VERSION_8)?;
    contains(&String::from_utf8(output.stderr)?, &["intercept", "version 8"])?;
    ensure!(finish(8)?["agreed"] == 8);
    lab.must_apply("fab1", VERSION_8)?;
    lab.converged(&HOSTS).map(drop)
}

/// Upgrades a cluster of the previous release, changes it, and goes back. Only `--long` has that release.
pub(crate) fn downgrade() -> ExitCode {
    let make = || {
        Lab::up_with(
            Some(&previous().context("no previous release")?),
            "downgrade",
            HOSTS.len(),
            Underlay::Ipv4,
        )
    };
    on(
        "downgrade",
        make,
        vec![step("going_back_loses_no_packet_and_no_object", go_back)],
    )
}

fn go_back(lab: &Lab) -> Result<()> {
    let web = |number: u8| lab.workload(&format!("red-web-{number}"));
    let streams = [(1, 2), (2, 3), (3, 1)].map(|(from, to)| Numbered::start(web(from)?, web(to)?));
    let start_workload = |host: &str, name: &str| {
        lab.must_apply(
            host,
            &format!("{{kind: Endpoint, domain: red, name: {name}, spec: {{network: lan}}}}"),
        )?;
        lab.sh(&["attach", host, &format!("red/{name}")])
    };
    for host in HOSTS {
        lab.upgrade(host)?;
        lab.ctl(host, &["status", "--wait"])?;
        start_workload(host, &format!("new-{host}"))?;
    }
    let identity = lab.host_folder("fab1").join("user.pem").display().to_string();
    lab.ctl(
        "fab1",
        &[
            "user",
            "create",
            "prom@example.com",
            "--role",
            "monitor",
            "--out",
            &identity,
        ],
    )?;
    let (before, release) = (
        lab.converged_objects(&HOSTS)?,
        previous().context("no previous release")?,
    );
    for host in HOSTS {
        lab.sh(&["stop", host])?;
        lab.sh(&["start", host, "--bin", &release.to_string_lossy()])?;
        let status = lab.json(host, &["status", "--wait"])?;
        ensure!(status["node"]["version"] != env!("CARGO_PKG_VERSION"), "{status}");
        ensure!(lab.objects(host)? == before, "objects changed on {host}");
    }
    start_workload("fab2", "old")?;
    for name in ["old", "new-fab1", "new-fab2", "new-fab3"] {
        output(
            &lab.netns(&format!("red-{name}")),
            &format!("ping -nc1 -w5 {}", web(1)?.ipv4),
        )?;
    }
    HOSTS.iter().try_for_each(|host| lab.upgrade(host))?;
    lab.converged(&HOSTS)?;
    streams.into_iter().try_for_each(|stream| stream?.all_arrived())
}
