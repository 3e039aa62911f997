//! Ten thousand flows keep running while the daemons are killed, stopped, started and upgraded. No datagram may be
//! lost, no connection may break, and TCP retransmissions must not exceed the undisturbed baseline. The policy allows
//! only requests, so a reply is dropped if its conntrack entry is lost.

use std::process::ExitCode;
use std::sync::Mutex;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::fault::{builds, simulate_other_build};
use fabric_tests::flow::{End, retransmitted};
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::load::{FIRST_PORT, FLOWS, Load, STREAM_PORT, TCP_PORT};
use fabric_tests::netns::Netns;
use fabric_tests::scenario::{on, progress, step};

const HOSTS: [&str; 2] = ["fab1", "fab2"];
const CLIENT: &str = "10.40.0.11";
const SERVER: &str = "10.40.0.12";

pub(crate) fn main() -> ExitCode {
    on(
        "survival",
        Fixture::make,
        vec![
            step("ten_thousand_flows_survive_killed_daemons", killed),
            step("ten_thousand_flows_survive_stopped_daemons", stopped),
            step("ten_thousand_flows_survive_an_upgrade_with_new_map_layouts", upgraded),
        ],
    )
}

/// The traffic, its two workloads and their lab. The fields are in drop order.
struct Fixture {
    load: Load,
    workloads: [Netns; 2],
    lab: Lab,
    /// Retransmitted segments: the undisturbed maximum per check, and the total at the last check.
    retransmissions: Mutex<(u64, u64)>,
}

fn manifest() -> String {
    let udp = format!("{{action: allow, protocol: udp, ports: [\"{FIRST_PORT}-{STREAM_PORT}\"]}}");
    let rules = format!("[{udp}, {{action: allow, protocol: tcp, ports: [{TCP_PORT}]}}]");
    let endpoint = |name: &str, address: &str| {
        format!("---\n{{kind: Endpoint, domain: load, name: {name}, spec: {{network: lan, addresses: [{address}]}}}}\n")
    };
    format!(
        "{{kind: Domain, name: load, spec: {{defaultPolicy: deny}}}}\n---\n\
         {{kind: Network, domain: load, name: lan, spec: {{subnets: [10.40.0.0/24]}}}}\n---\n\
         {{kind: SecurityPolicy, domain: load, name: asked, spec: {{appliesTo: {{}}, egress: {rules}, ingress: {rules}}}}}\n\
         {}{}",
        endpoint("client", CLIENT),
        endpoint("server", SERVER)
    )
}

impl Fixture {
    fn make() -> Result<Self> {
        let lab = Lab::up("survival", 2, Underlay::Ipv4)?;
        lab.must_apply("fab1", &manifest())?;
        let workload = |name: &str, host: &str| -> Result<Netns> {
            let netns = Netns::make(lab.netns(name))?;
            let endpoint = format!("load/{name}");
            lab.ctl(host, &["endpoint", "attach", &endpoint, "--netns", &netns.name])?;
            Ok(netns)
        };
        let workloads = [workload("client", HOSTS[0])?, workload("server", HOSTS[1])?];
        let end = |netns: &Netns, address: &str| -> Result<End> {
            Ok(End {
                netns: netns.name.clone(),
                address: address.parse()?,
            })
        };
        let load = Load::start(&end(&workloads[0], CLIENT)?, &end(&workloads[1], SERVER)?)?;
        let stage = Self {
            load,
            workloads,
            lab,
            retransmissions: Mutex::default(),
        };
        stage.baseline()?;
        HOSTS.iter().try_for_each(|host| stage.wait_for_conntrack(host))?;
        Ok(stage)
    }

    /// Waits until the host has a conntrack entry for every flow. Its count is updated every ten seconds.
    fn wait_for_conntrack(&self, host: &str) -> Result<()> {
        eventually(format!("{host} has all connections"), || {
            let status = self.lab.json(host, &["status"])?;
            let count = &status["datapath"]["connections"];
            let sum = count["established"].as_u64().zip(count["half_open"].as_u64());
            let (established, half_open) = sum.with_context(|| format!("no counts in {status}"))?;
            ensure!(established + half_open >= FLOWS as u64, "{count}");
            Ok(())
        })
    }

    fn total_retransmitted(&self) -> Result<u64> {
        self.workloads
            .iter()
            .try_fold(0, |sum, netns| Ok(sum + retransmitted(&netns.name)?))
    }

    fn baseline(&self) -> Result<()> {
        let mut most = 0;
        for _ in 0..3 {
            let before = self.total_retransmitted()?;
            self.load.wait_for_progress("undisturbed")?;
            most = most.max(self.total_retransmitted()? - before);
        }
        progress(format!("{FLOWS} flows; undisturbed {most} segments are sent again"));
        let mut again = self
            .retransmissions
            .lock()
            .map_err(|_| anyhow::anyhow!("a step panicked"))?;
        *again = (most, self.total_retransmitted()?);
        Ok(())
    }

    /// Checks that every flow makes progress, and that retransmissions since the last check are within the baseline.
    fn check_traffic(&self, what: &str) -> Result<()> {
        self.load.wait_for_progress(what)?;
        let mut again = self
            .retransmissions
            .lock()
            .map_err(|_| anyhow::anyhow!("a step panicked"))?;
        let (most, before) = *again;
        let count = self.total_retransmitted()?;
        *again = (most, count);
        let since = count - before;
        ensure!(since <= most, "{what}: {since} segments retransmitted, baseline {most}");
        Ok(())
    }

    /// Ends each daemon with a `lab.sh` command (`kill` or `stop`), and checks that traffic continues.
    fn end_daemons(&self, how: [&str; 2]) -> Result<()> {
        for (how, host) in how.iter().zip(HOSTS) {
            self.lab.sh(&[how, host])?;
        }
        self.check_traffic(&format!("{how:?}"))
    }

    fn start(&self) -> Result<()> {
        for host in HOSTS {
            self.lab.sh(&["start", host])?;
        }
        self.check_traffic("started")
    }
}

fn killed(stage: &Fixture) -> Result<()> {
    stage.end_daemons(["kill", "kill"])?;
    stage.start()
}

fn stopped(stage: &Fixture) -> Result<()> {
    stage.end_daemons(["stop", "stop"])?;
    stage.start()
}

fn upgraded(stage: &Fixture) -> Result<()> {
    let own = builds(&stage.lab, HOSTS[0])?;
    ensure!(own.len() == 1, "expected the pins of exactly one build: {own:?}");
    stage.end_daemons(["kill", "stop"])?;
    for host in HOSTS {
        simulate_other_build(&stage.lab, host)?;
        let left = builds(&stage.lab, host)?;
        ensure!(!left.contains(&own[0]), "{own:?} is among {left:?}");
    }
    stage.start()?;
    for host in HOSTS {
        eventually(format!("{host} completes the upgrade"), || {
            let has = builds(&stage.lab, host)?;
            ensure!(has == own, "it has {has:?}, not {own:?}");
            Ok(())
        })?;
    }
    stage.check_traffic("after the upgrade")
}
