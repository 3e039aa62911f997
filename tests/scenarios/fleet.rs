//! Everyday operation of a fleet with many tenants, in which some host is always down.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::{DEADLINE, eventually, within};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, output};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{on, progress, step, tiered};
use fabric_tests::tenant::{Tenant, object};
use fabric_tests::vm::reaches;
use serde_json::json;

const HOSTS: [&str; 5] = ["fab1", "fab2", "fab3", "fab4", "fab5"];
/// The time within which an address can be used again.
const REUSE: Duration = Duration::from_secs(60);
/// A /29 has five addresses for endpoints. The probe takes one.
const SLOTS: usize = 4;

pub(crate) fn main() -> ExitCode {
    on(
        "fleet",
        || Lab::empty("fleet", HOSTS.len()),
        vec![
            step("a_change_compiles_only_the_domains_concerned", compiles),
            step("an_apply_whose_client_has_gone_writes_nothing", abandoned),
            step("a_dead_anchor_raises_an_alarm_and_blocks_no_address", dead_anchor),
            step("containers_leave_nothing_behind_while_a_member_is_away", containers),
            step(
                "addresses_of_an_absent_host_are_reused_and_stay_so_when_it_returns",
                absent_holder,
            ),
            step("removing_a_dead_anchor_replaces_it_and_spares_moved_workloads", removal),
        ],
    )
}

/// The sum of the samples that contain all these texts.
pub(crate) fn metric(lab: &Lab, host: &str, texts: &[&str]) -> Result<u64> {
    let page = api::get(&lab.host_folder(host).join("api.sock"), "/metrics", DEADLINE)?;
    let samples = page
        .lines()
        .filter(|line| !line.starts_with('#') && texts.iter().all(|it| line.contains(it)));
    let values: Vec<f64> = samples
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
        .collect();
    ensure!(!values.is_empty(), "{host} has no metric with {texts:?}");
    Ok(values.iter().sum::<f64>() as u64)
}

fn status(lab: &Lab, host: &str) -> Result<String> {
    Ok(lab.json(host, &["status"])?["alarms"].to_string())
}

struct Workload {
    netns: Netns,
    address: IpAddr,
}

impl Workload {
    /// Creates an endpoint with an allocated address, and attaches it as soon as one is free.
    fn start(tenant: Tenant<'_>, name: &str, host: &str) -> Result<Self> {
        let (lab, domain) = (tenant.lab, tenant.domain);
        let manifest = format!("{{kind: Endpoint, domain: {domain}, name: {name}, spec: {{network: lan}}}}");
        lab.must_apply(host, &manifest)?;
        let netns = Netns::make(lab.netns(&format!("{domain}-{name}-{host}")))?;
        let attach = format!("endpoint attach {domain}/{name} --netns {}", netns.name);
        within(REUSE, format!("an address for {name}"), || tenant.ctl(host, &attach))?;
        let shown = output(&netns.name, "ip -4 -brief address show eth0")?;
        let address = shown
            .split_whitespace()
            .find_map(|it| it.split_once('/')?.0.parse().ok());
        let address = address.with_context(|| format!("no address in {shown}"))?;
        Ok(Self { netns, address })
    }

    fn fill_subnet(tenant: Tenant<'_>, prefix: &str, host: &str) -> Result<Vec<Self>> {
        (0..SLOTS)
            .map(|n| Self::start(tenant, &format!("{prefix}-{n}"), host))
            .collect()
    }
}

fn small_tenant<'a>(lab: &'a Lab, domain: &'a str) -> Result<Tenant<'a>> {
    Tenant::create(
        lab,
        domain,
        "allow",
        &[object("Network", "lan", "subnets: [10.1.0.0/29]")],
    )
}

fn delete_all(tenant: Tenant<'_>, prefix: &str) -> Result<()> {
    let delete = |n| tenant.ctl("fab1", &format!("delete endpoint {prefix}-{n} -d {}", tenant.domain));
    (0..SLOTS).try_for_each(|n| delete(n).map(drop))
}

/// Checks that the probe exchanges packets with each workload, and so with no other owner of its address.
fn all_answer(probe: &Workload, workloads: &[Workload]) -> Result<()> {
    let addresses = BTreeSet::from_iter(workloads.iter().chain([probe]).map(|it| it.address));
    ensure!(addresses.len() == workloads.len() + 1, "duplicates among {addresses:?}");
    workloads.iter().try_for_each(|it| {
        // The probe may remember the former owner's MAC address.
        probe.netns.ip("neighbour flush dev eth0")?;
        eventually("the workload answers", || {
            reaches(&probe.netns, &it.netns, &[it.address])
        })
    })
}

fn compiles(lab: &Lab) -> Result<()> {
    let domains = Vec::from_iter((0..12).map(|n| format!("many-{n}")));
    let mut workloads = Vec::new();
    for domain in &domains {
        workloads.push(Workload::start(small_tenant(lab, domain)?, "vm", "fab2")?);
    }
    let count = || {
        lab.converged(&HOSTS)?;
        metric(lab, "fab2", &["fabric_compile_seconds_count"])
    };
    let before = count()?;
    let tenant = Tenant {
        lab,
        domain: &domains[0],
    };
    tenant.apply(&[object("Network", "back", "subnets: [10.2.0.0/24]")])?;
    let after = count()?;
    ensure!(after == before + 1, "a Network caused {} compiles", after - before);
    progress("a host without these domains restarts");
    lab.sh(&["stop", "fab5"])?;
    lab.sh(&["start", "fab5"])?;
    lab.wait_peer(&["fab2"], "fab5", "live")?;
    let restarted = count()?;
    ensure!(restarted == after, "the restart caused {} compiles", restarted - after);
    Ok(())
}

fn abandoned(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(lab, "gone", "allow", &[])?;
    let network = |n| {
        let subnet = format!("10.{}.{}.0/24", n / 256, n % 256);
        format!("--- {{kind: Network, domain: gone, name: n-{n}, spec: {{subnets: [{subnet}]}}}}\n")
    };
    let body: String = (0..2000).map(network).collect();
    let head = "POST /v1/apply HTTP/1.1\r\nhost: fabric\r\ncontent-type: application/yaml\r\n";
    let mut client = UnixStream::connect(tenant.socket("fab1"))?;
    client.write_all(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    drop(client);
    // The same work, begun later, outlasts the abandoned request.
    let file = lab.host_folder("fab1").join("networks.yaml");
    std::fs::write(&file, body)?;
    for _ in 0..2 {
        tenant.ctl("fab1", &format!("apply --dry-run -f {}", file.display()))?;
    }
    let networks = lab.json("fab1", &["get", "networks", "-d", "gone"])?;
    ensure!(networks == json!([]), "the apply continued without its client");
    Ok(())
}

fn dead_anchor(lab: &Lab) -> Result<()> {
    let tenant = small_tenant(lab, "anchor")?;
    let probe = Workload::start(tenant, "probe", "fab4")?;
    let _old = Workload::fill_subnet(tenant, "old", "fab1")?;
    lacks(&status(lab, "fab4")?, &["anchor-down"])?;
    lab.sh(&["kill", "fab3"])?;
    delete_all(tenant, "old")?;
    let new = Workload::fill_subnet(tenant, "new", "fab2")?;
    all_answer(&probe, &new)?;
    eventually("the alarm", || {
        contains(&status(lab, "fab4")?, &["anchor-down", "fab3"])
    })?;
    contains(&status(lab, "fab4")?, &["until these members confirm: fab3;"])?;
    lab.sh(&["start", "fab3"])?;
    lab.converged(&HOSTS)?;
    eventually("the alarm ends", || lacks(&status(lab, "fab4")?, &["anchor-down"]))?;
    all_answer(&probe, &new)
}

fn containers(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "pods",
        "allow",
        &[object("Network", "lan", "subnets: [10.1.0.0/24]")],
    )?;
    let (plugin, socket) = (Plugin::new(tenant, "fab1"), tenant.socket("fab1"));
    let node = lab.json("fab1", &["status"])?["node"]["id"].clone();
    // Creating an interface is slow, so most containers exist only as their endpoints.
    let churn = |numbers: std::ops::Range<usize>| -> Result<()> {
        for n in numbers {
            if n % 50 == 0 {
                let container = plugin.container(&n.to_string())?;
                plugin.call("ADD", Some(&container.name))?;
                plugin.call("DEL", Some(&container.name))?;
                continue;
            }
            let container = json!({"node": node, "id": n.to_string(), "interface": "eth0", "network": "pods"});
            let spec = json!({"network": "lan", "container": container});
            let endpoint = json!({"kind": "Endpoint", "domain": "pods", "name": format!("c-{n}"), "spec": spec});
            api::apply(&socket, &endpoint.to_string(), DEADLINE)?;
            api::delete_endpoint(&socket, "pods", &format!("c-{n}"), DEADLINE)?;
        }
        lab.converged(&HOSTS[..4]).map(drop)
    };
    let stored_bytes = |host: &str| -> Result<u64> {
        let files = std::fs::read_dir(lab.host_folder(host).join("data"))?;
        files.map(|file| Ok(file?.metadata()?.len())).sum()
    };
    lab.sh(&["kill", "fab5"])?;
    let total = tiered(300, 100_000);
    churn(0..total / 5)?;
    let before = [stored_bytes("fab1")?, stored_bytes("fab2")?];
    churn(total / 5..total)?;
    for (host, before) in ["fab1", "fab2"].into_iter().zip(before) {
        let (records, bytes) = (metric(lab, host, &["fabric_records", "\"pods\""])?, stored_bytes(host)?);
        progress(format!(
            "{host}: {records} records; the store grew from {before} to {bytes} bytes"
        ));
        ensure!(records < 30 && bytes <= 2 * before + (1 << 20));
        ensure!(
            metric(lab, host, &["fabric_records", "\"pods\"", "object"])? == 2,
            "tombstones remain"
        );
    }
    lab.sh(&["start", "fab5"])?;
    lab.converged(&HOSTS)?;
    ensure!(tenant.endpoints("fab5")?.is_empty());
    Ok(())
}

fn absent_holder(lab: &Lab) -> Result<()> {
    let tenant = small_tenant(lab, "absent")?;
    let probe = Workload::start(tenant, "probe", "fab1")?;
    let old = Workload::fill_subnet(tenant, "old", "fab4")?;
    all_answer(&probe, &old)?;
    output(&lab.netns("underlay"), "ip link set fab4 nomaster")?;
    delete_all(tenant, "old")?;
    let new = Workload::fill_subnet(tenant, "new", "fab2")?;
    all_answer(&probe, &new)?;
    output(&lab.netns("underlay"), "ip link set fab4 master br0")?;
    lab.converged(&HOSTS)?;
    for workload in &old {
        eventually("the deleted endpoint is disconnected", || {
            let ping = output(&workload.netns.name, &format!("ping -nc1 -W1 {}", probe.address));
            ensure!(ping.is_err());
            Ok(())
        })?;
    }
    all_answer(&probe, &new)?;
    progress("the returned host cannot allocate the addresses that it held");
    lab.must_apply(
        "fab4",
        "{kind: Endpoint, domain: absent, name: late, spec: {network: lan}}",
    )?;
    let late = Netns::make(lab.netns("absent-late"))?;
    let attached = lab.try_ctl("fab4", &["endpoint", "attach", "absent/late", "--netns", &late.name])?;
    ensure!(!attached.status.success(), "{attached:?}");
    all_answer(&probe, &new)
}

fn removal(lab: &Lab) -> Result<()> {
    let tenant = small_tenant(lab, "moved")?;
    let probe = Workload::start(tenant, "probe", "fab1")?;
    let first = Workload::start(tenant, "vm", "fab3")?;
    lab.converged(&HOSTS)?;
    lab.sh(&["off", "fab3"])?;
    lab.wait_peer(&["fab1", "fab2"], "fab3", "dead")?;
    let moved = [Workload::start(tenant, "vm", "fab2")?];
    ensure!(moved[0].address == first.address);
    all_answer(&probe, &moved)?;
    let replaced = || {
        let anchors = lab.json("fab1", &["status"])?["cluster"]["anchor_names"].clone();
        let names = anchors.as_array().context("no anchors")?;
        ensure!(names.len() == 3 && !names.contains(&json!("fab3")), "{anchors}");
        lacks(&status(lab, "fab1")?, &["anchor"])
    };
    std::thread::scope(|scope| {
        let change = scope.spawn(|| {
            lab.ctl("fab1", &["node", "remove", "fab3"])?;
            eventually("a third anchor", replaced)?;
            lab.converged(&["fab1", "fab2", "fab4", "fab5"]).map(drop)
        });
        while !change.is_finished() {
            let ping = format!("ping -nc20 -i0.02 -W2 {}", first.address);
            contains(&output(&probe.netns.name, &ping)?, &[" 0% packet loss"])?;
        }
        change.join().expect("the removal does not panic")
    })
}
