//! All hosts restart with new addresses, so every stored peer address is stale. They rediscover each other through
//! etcd, a new host joins through it, and the cluster keeps working after etcd is stopped.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, ExitCode, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::flow::check_connectivity;
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::{command, run};
use fabric_tests::scenario::{on, progress, step};
use tempfile::TempDir;

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
/// The address of etcd on the underlay.
const ETCD: &str = "192.0.2.200";

/// A lab with its own etcd server.
struct Site {
    lab: Lab,
    /// A join token that fab1 issued before the hosts were renumbered.
    token: String,
    etcd: Mutex<Option<Child>>,
    folder: TempDir,
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Err(error) = self.stop_etcd() {
            eprintln!("    etcd: {error:#}");
        }
    }
}

pub(crate) fn main() -> ExitCode {
    on(
        "moved",
        Site::make,
        vec![
            step("renumbered_hosts_lose_contact_without_etcd", renumber),
            step("renumbered_hosts_rediscover_each_other_through_etcd", discovery),
            step("etcd_lets_a_host_join_with_a_stale_anchor_address", joins),
            step("cluster_keeps_working_without_etcd", without_etcd),
        ],
    )
}

impl Site {
    fn make() -> Result<Self> {
        let lab = Lab::up("moved", HOSTS.len(), Underlay::Ipv4)?;
        let token = lab.json("fab1", &["token", "create"])?;
        let token = token["token"].as_str().context("a token")?.to_owned();
        let folder = TempDir::new()?;
        let log = File::create(folder.path().join("log"))?;
        let netns = lab.netns("underlay");
        run(command(&netns, "ip").args(["address", "add", &format!("{ETCD}/24"), "dev", "br0"]))?;
        let (clients, peers) = (format!("http://{ETCD}:2379"), format!("http://{ETCD}:2380"));
        let etcd = command(&netns, "setpriv")
            .args(["--pdeathsig", "KILL", "etcd"])
            .arg("--data-dir")
            .arg(folder.path().join("data"))
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers])
            .args(["--initial-cluster", &format!("default={peers}")])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("etcd: install Debian's etcd-server")?;
        Ok(Self {
            lab,
            token,
            etcd: Mutex::new(Some(etcd)),
            folder,
        })
    }

    fn stop_etcd(&self) -> Result<()> {
        if let Some(mut etcd) = self.etcd.lock().unwrap_or_else(PoisonError::into_inner).take() {
            etcd.kill()?;
            etcd.wait()?;
        }
        Ok(())
    }

    fn config(&self, host: &str) -> PathBuf {
        self.lab.host_folder(host).join("config.toml")
    }

    /// Checks that all peers are live, a write replicates, and workloads on different hosts reach each other.
    fn works(&self, description: &str) -> Result<()> {
        let lab = &self.lab;
        for host in HOSTS {
            let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
            lab.wait_peer(&others, host, "live")?;
        }
        lab.must_apply(
            "fab2",
            &format!("{{kind: Domain, name: green, spec: {{description: {description}}}}}"),
        )?;
        lab.converged(&HOSTS)?;
        eventually("workloads reach each other", || {
            for (from, to) in [("red-web-1", "red-web-2"), ("red-web-2", "red-web-3")] {
                check_connectivity(lab.workload(from)?, lab.workload(to)?)?;
            }
            Ok(())
        })
    }

    fn status(&self, host: &str) -> Result<String> {
        Ok(self.lab.json(host, &["status"])?.to_string())
    }
}

/// A host's old and new address.
fn addresses(host: &str) -> (String, String) {
    let number = host.trim_start_matches("fab");
    (format!("192.0.2.{number}"), format!("192.0.2.10{number}"))
}

fn renumber(site: &Site) -> Result<()> {
    let lab = &site.lab;
    site.works("before")?;
    for host in HOSTS {
        lab.sh(&["stop", host])?;
    }
    for host in HOSTS {
        let (old, new) = addresses(host);
        let netns = lab.netns(host);
        run(command(&netns, "ip").args(["address", "flush", "dev", "eth0", "scope", "global"]))?;
        run(command(&netns, "ip").args(["address", "add", &format!("{new}/24"), "dev", "eth0"]))?;
        let text = std::fs::read_to_string(site.config(host))?;
        let text = text.replace(&format!("\"{old}\""), &format!("\"{new}\""));
        ensure!(text.contains(&new), "{text}");
        std::fs::write(site.config(host), text)?;
    }
    for host in HOSTS {
        lab.sh(&["start", host])?;
    }
    progress("each host tries its peers' old addresses");
    for host in HOSTS {
        let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "dead")?;
    }
    Ok(())
}

fn discovery(site: &Site) -> Result<()> {
    for host in HOSTS {
        let text = std::fs::read_to_string(site.config(host))?;
        let section = format!("[discovery]\netcd = [\"http://{ETCD}:2379\"]\n");
        std::fs::write(site.config(host), format!("{text}{section}"))?;
        site.lab.sh(&["stop", host])?;
        site.lab.sh(&["start", host])?;
    }
    site.works("moved")?;
    for host in HOSTS {
        let status = site.status(host)?;
        ensure!(!status.contains("\"etcd-"), "{status}");
    }
    Ok(())
}

fn joins(site: &Site) -> Result<()> {
    let data = site.folder.path().join("fab4").display().to_string();
    let join = |config: PathBuf| {
        let mut command = command(
            &site.lab.netns("underlay"),
            &site.lab.binaries()?.join("fabric-node").display().to_string(),
        );
        let flags = ["--name", "fab4", "--advertise", ETCD, "--listen", ETCD, "--data", &data];
        command
            .args(["join", &site.token])
            .args(flags)
            .arg("--config")
            .arg(config);
        anyhow::Ok(command.output()?)
    };
    let without = site.folder.path().join("none.toml");
    std::fs::write(&without, "")?;
    let refused = join(without)?;
    ensure!(refused.status.code() == Some(75), "{refused:?}");
    let joined = join(site.config("fab1"))?;
    ensure!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
    Ok(())
}

fn without_etcd(site: &Site) -> Result<()> {
    site.stop_etcd()?;
    for host in HOSTS {
        eventually(format!("{host} reports etcd as unreachable"), || {
            let status = site.status(host)?;
            ensure!(status.contains("etcd-unreachable"), "{status}");
            Ok(())
        })?;
    }
    site.works("alone")?;
    progress("and after a host was started again without it");
    site.lab.sh(&["kill", "fab3"])?;
    site.lab.sh(&["start", "fab3"])?;
    site.works("again")
}
