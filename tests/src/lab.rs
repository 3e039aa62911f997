//! A test cluster in network namespaces, created by `deploy/lab.sh` and removed on drop.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

pub use crate::compat::lab::*;
use crate::deadline::{eventually, within};
use crate::netns::{self, run};

/// The timeout for digests to converge. Objects converge in seconds, but collecting a tombstone needs every host's
/// confirmation, in rounds of ten seconds.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

/// The environment variable that names the folder of a lab's binaries.
pub const BINARIES: &str = "FABRIC_BIN";
/// The folder that holds the files of all labs.
pub(crate) const STATE_ROOT: &str = "/run/fabric-lab";

/// The network between the hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Underlay {
    /// A bridge, tunnels over IPv4.
    Ipv4,
    /// A bridge, tunnels over IPv6.
    Ipv6,
    /// A router, a subnet for each host, tunnels over IPv4.
    Routed,
}

impl Underlay {
    /// The value for `lab.sh up --underlay`.
    fn as_str(self) -> &'static str {
        match self {
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
            Self::Routed => "routed",
        }
    }
}

/// A workload of the lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// Such as `red-web-1`.
    pub name: String,
    pub netns: String,
    pub domain: String,
    pub host: String,
    pub mac: [u8; 6],
    pub ipv4: IpAddr,
    pub ipv6: IpAddr,
}

impl Workload {
    #[must_use]
    pub fn addresses(&self) -> [IpAddr; 2] {
        [self.ipv4, self.ipv6]
    }

    /// The MAC address in colon notation.
    #[must_use]
    pub fn mac_text(&self) -> String {
        mac_text(self.mac)
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct Lab {
    /// Prefix of its namespaces.
    pub id: String,
    /// Names of its hosts.
    pub hosts: Vec<String>,
    pub workloads: Vec<Workload>,
}

impl Lab {
    /// Starts a lab under a name that is unique to this process. The output of `lab.sh` is not captured.
    pub fn up(name: &str, hosts: usize, underlay: Underlay) -> Result<Self> {
        Self::up_with(None, name, hosts, underlay)
    }

    /// Like [`Lab::up`], optionally with the binaries of another folder.
    pub fn up_with(binaries: Option<&Path>, name: &str, hosts: usize, underlay: Underlay) -> Result<Self> {
        Self::start(binaries, name, hosts, &["--underlay", underlay.as_str()])
    }

    /// A cluster without the demo's domains and workloads.
    pub fn empty(name: &str, hosts: usize) -> Result<Self> {
        Self::start(None, name, hosts, &["--empty"])
    }

    /// Two hosts with the demo's domains and only the workloads `red-web-1` and `red-web-2`. Skips the demo's checks.
    pub fn pair(name: &str, underlay: Underlay) -> Result<Self> {
        let lab = Self::start(None, name, 2, &["--empty", "--underlay", underlay.as_str()])?;
        lab.must_apply("fab1", include_str!("../../deploy/examples/demo.yaml"))?;
        lab.sh(&["attach", "fab1", "red/web-1"])?;
        lab.sh(&["attach", "fab2", "red/web-2"])?;
        lab.with_inventory()
    }

    /// A cluster at version 1, on the previous release if its binaries are available.
    pub fn before_upgrade(name: &str, hosts: usize) -> Result<Self> {
        Self::start(previous().as_deref(), name, hosts, &["--cluster-version", "1"])
    }

    fn start(binaries: Option<&Path>, name: &str, hosts: usize, flags: &[&str]) -> Result<Self> {
        let id = format!("t{}-{name}", std::process::id());
        let lab = Self {
            id,
            hosts: Vec::new(),
            workloads: Vec::new(),
        };
        let mut up = lab.script();
        up.args(["up", "--hosts", &hosts.to_string()]).args(flags);
        up.env(
            BINARIES,
            binaries.map_or_else(tested_binaries, |folder| Ok(folder.to_owned()))?,
        );
        let status = up.status()?;
        ensure!(status.success(), "lab.sh up: {status}");
        lab.with_inventory()
    }

    fn with_inventory(mut self) -> Result<Self> {
        let list = run(self.script().args(["list", "-o", "json"]))?;
        let list: Value = serde_json::from_slice(&list.stdout).context("list -o json")?;
        self.hosts = texts(&list["hosts"], "name")?;
        for value in list["workloads"].as_array().context("no workloads")? {
            self.workloads.push(self.read_workload(value)?);
        }
        Ok(self)
    }

    fn read_workload(&self, value: &Value) -> Result<Workload> {
        let text = |key: &str| {
            value[key]
                .as_str()
                .map(str::to_owned)
                .with_context(|| format!("{key} of {value}"))
        };
        let addresses: Vec<IpAddr> = value["addresses"]
            .as_array()
            .context("addresses")?
            .iter()
            .filter_map(|address| address.as_str()?.parse().ok())
            .collect();
        let find = |v4: bool| addresses.iter().find(|ip| ip.is_ipv4() == v4).copied();
        let name = text("name")?;
        Ok(Workload {
            netns: self.netns(&name),
            domain: text("domain")?,
            host: text("host")?,
            mac: parse_mac(&text("mac")?)?,
            ipv4: find(true).with_context(|| format!("{name} has no IPv4 address"))?,
            ipv6: find(false).with_context(|| format!("{name} has no IPv6 address"))?,
            name,
        })
    }

    fn script(&self) -> Command {
        let mut command = Command::new(repository().join("deploy/lab.sh"));
        command.args(["--id", &self.id]);
        command
    }

    /// Runs `lab.sh` with these arguments.
    pub fn sh(&self, arguments: &[&str]) -> Result<()> {
        run(self.script().args(arguments)).map(drop)
    }

    /// Kills a host's daemon and starts the build under test in its place.
    pub fn upgrade(&self, host: &str) -> Result<()> {
        self.sh(&["kill", host])?;
        run(self.script().args(["start", host, "--bin"]).arg(tested_binaries()?)).map(drop)
    }

    /// Restarts a daemon with these environment variables.
    pub fn restart_with(&self, host: &str, variables: &[(&str, &str)]) -> Result<()> {
        self.sh(&["stop", host])?;
        run(self.script().args(["start", host]).envs(variables.iter().copied())).map(drop)
    }

    /// Restarts a daemon with its wire version limited to `newest`.
    pub fn limit_version(&self, host: &str, newest: u16) -> Result<()> {
        let path = self.host_folder(host).join("config.toml");
        let text = std::fs::read_to_string(&path)?;
        let (rest, _) = text.split_once("\n[wire]\n").unwrap_or((&text, ""));
        std::fs::write(&path, format!("{}\n[wire]\nmax = {newest}\n", rest.trim_end()))?;
        self.sh(&["kill", host])?;
        self.sh(&["start", host])
    }

    /// The network namespace of a host, a workload or the underlay.
    #[must_use]
    pub fn netns(&self, name: &str) -> String {
        format!("{}-{name}", self.id)
    }

    /// Where the lab keeps a host's files.
    #[must_use]
    pub fn host_folder(&self, host: &str) -> PathBuf {
        Path::new(STATE_ROOT).join(&self.id).join(host)
    }

    /// The folder of the binaries that the lab runs.
    pub fn binaries(&self) -> Result<PathBuf> {
        let file = Path::new(STATE_ROOT).join(&self.id).join("bin");
        Ok(std::fs::read_to_string(file)?.trim_end().into())
    }

    /// A workload by name.
    pub fn workload(&self, name: &str) -> Result<&Workload> {
        self.workloads
            .iter()
            .find(|w| w.name == name)
            .with_context(|| format!("no workload {name}"))
    }

    /// The workloads of a domain.
    pub fn of_domain(&self, domain: &str) -> impl Iterator<Item = &Workload> {
        self.workloads.iter().filter(move |w| w.domain == domain)
    }

    /// Builds a `fabricctl` command for a host.
    #[must_use]
    pub fn fabricctl(&self, host: &str) -> Command {
        // Tests poll with it, and `lab.sh exec` takes longer than the command itself.
        let folder = self.host_folder(host);
        let own = std::fs::read_to_string(folder.join("bin")).map(|path| PathBuf::from(path.trim_end()));
        let program = own.or_else(|_| self.binaries()).unwrap_or_default().join("fabricctl");
        let mut command = netns::command(&self.netns(host), &program.to_string_lossy());
        command.env("FABRIC_API", format!("unix:{}/api.sock", folder.display()));
        command
    }

    /// Builds a command that runs a program on a host.
    #[must_use]
    pub fn program(&self, host: &str, program: &str) -> Command {
        let mut command = self.script();
        command.args(["exec", host, "--", program]);
        command
    }

    /// Runs `fabricctl` on a host without checking its exit code.
    pub fn try_ctl(&self, host: &str, arguments: &[&str]) -> Result<Output> {
        Ok(self.fabricctl(host).args(arguments).output()?)
    }

    /// Runs `fabricctl` on a host, and fails on a non-zero exit code.
    pub fn ctl(&self, host: &str, arguments: &[&str]) -> Result<()> {
        run(self.fabricctl(host).args(arguments)).map(drop)
    }

    /// Runs `fabricctl -o json` on a host, and parses the output.
    pub fn json(&self, host: &str, arguments: &[&str]) -> Result<Value> {
        let output = run(self.fabricctl(host).args(arguments).args(["-o", "json"]))?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{arguments:?} on {host}"))
    }

    /// Applies a manifest given as text.
    pub fn apply(&self, host: &str, manifest: &str) -> Result<Output> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), manifest)?;
        let path = file.path().to_str().context("temporary path")?;
        Ok(self.fabricctl(host).args(["apply", "--wait", "-f", path]).output()?)
    }

    /// Applies a manifest, and fails if it is rejected.
    pub fn must_apply(&self, host: &str, manifest: &str) -> Result<()> {
        let output = self.apply(host, manifest)?;
        ensure!(
            output.status.success(),
            "apply: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// State of `peer` as `host` sees it: `live`, `suspect` or `dead`.
    pub fn peer_state(&self, host: &str, peer: &str) -> Result<String> {
        let peers = self.json(host, &["peers"])?;
        let found = peers.as_array().into_iter().flatten().find(|p| p["name"] == peer);
        Ok(found
            .and_then(|p| p["state"].as_str())
            .with_context(|| format!("{host} does not list {peer}"))?
            .to_owned())
    }

    /// Waits until every host in `watchers` sees `peer` in a state.
    pub fn wait_peer(&self, watchers: &[&str], peer: &str, state: &str) -> Result<()> {
        for host in watchers {
            eventually(format!("{host} sees {peer} {state}"), || {
                match self.peer_state(host, peer)? {
                    seen if seen == state => Ok(()),
                    seen => bail!("its state is {seen}"),
                }
            })?;
        }
        Ok(())
    }

    /// A host's digests of all replicated data: one per domain, and one of the cluster's own records.
    pub fn digests(&self, host: &str) -> Result<Value> {
        let status = self.json(host, &["status"])?;
        let domains = status["domains"].as_array().context("status has no domains")?;
        let of_domain = |d: &Value| Some((d["name"].as_str()?.to_owned(), d["digest"].clone()));
        let mut all: serde_json::Map<String, Value> = domains.iter().filter_map(of_domain).collect();
        ensure!(
            !all.is_empty() && all.values().all(Value::is_string),
            "digests are missing: {status}"
        );
        all.insert("(cluster)".to_owned(), status["cluster"]["digest"].clone());
        Ok(Value::Object(all))
    }

    /// Waits until these hosts have equal digests, and returns them.
    pub fn converged(&self, hosts: &[&str]) -> Result<Value> {
        within(CONVERGENCE_TIMEOUT, "equal digests", || {
            let mut seen = hosts
                .iter()
                .map(|host| self.digests(host))
                .collect::<Result<Vec<_>>>()?;
            let first = seen.pop().context("no hosts")?;
            ensure!(
                seen.iter().all(|other| *other == first),
                "they differ: {first} {seen:?}"
            );
            Ok(first)
        })
    }

    /// Waits for convergence, and returns the first host's objects with their versions. Digests are unsuitable for
    /// detecting writes, because they also change with facts such as acknowledged deletions.
    pub fn converged_objects(&self, hosts: &[&str]) -> Result<Value> {
        self.converged(hosts)?;
        self.objects(hosts.first().context("no hosts")?)
    }

    /// All objects, without their volatile status fields.
    pub fn objects(&self, host: &str) -> Result<Value> {
        let mut all = Vec::new();
        for kind in ["domains", "networks", "endpoints", "routers", "policies"] {
            let answer = self.json(host, &["get", kind])?;
            for object in answer.as_array().context("not a list")? {
                let identity = [&object["kind"], &object["domain"], &object["name"], &object["spec"]];
                let status = &object["status"];
                all.push(serde_json::json!([
                    identity,
                    object["version"],
                    status["stamp"],
                    status["addresses"]
                ]));
            }
        }
        ensure!(!all.is_empty(), "{host} has no objects");
        Ok(Value::Array(all))
    }

    /// The number of packets that a host dropped for a reason, summed over all senders.
    pub fn dropped(&self, host: &str, reason: &str) -> Result<u64> {
        let drops = self.json(host, &["drops"])?;
        let lines = drops.as_array().context("drops is not a list")?;
        Ok(lines
            .iter()
            .filter(|line| line["reason"] == reason)
            .filter_map(|line| line["packets"].as_u64())
            .sum())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !Path::new(STATE_ROOT).join(&self.id).exists() {
            return;
        }
        if std::env::var_os("FABRIC_KEEP").is_some() {
            eprintln!("    lab kept: deploy/lab.sh --id {} …", self.id);
        } else if let Err(error) = self.sh(&["down"]) {
            eprintln!("    lab {} stays: {error:#}", self.id);
        }
    }
}

/// The folder of the binaries under test: `FABRIC_BIN`, or the cargo profile folder that holds this test.
pub fn tested_binaries() -> Result<PathBuf> {
    match std::env::var_os(BINARIES) {
        Some(folder) => Ok(folder.into()),
        None => Ok(std::env::current_exe()?
            .ancestors()
            .nth(2)
            .context("no target folder")?
            .to_owned()),
    }
}

/// The folder of the previous release's binaries, which `tests/run.sh --long` builds.
#[must_use]
pub fn previous() -> Option<PathBuf> {
    std::env::var_os("FABRIC_PREVIOUS").map(PathBuf::from)
}

/// The root of the repository.
#[must_use]
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Parses a MAC address such as `02:00:00:00:00:01`.
pub fn parse_mac(text: &str) -> Result<[u8; 6]> {
    let octets: Option<Vec<u8>> = text.split(':').map(|part| u8::from_str_radix(part, 16).ok()).collect();
    octets
        .and_then(|o| o.try_into().ok())
        .with_context(|| format!("{text:?} is not a MAC address"))
}

/// The inverse of [`parse_mac`].
#[must_use]
pub fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|octet| format!("{octet:02x}")).join(":")
}

fn texts(list: &Value, key: &str) -> Result<Vec<String>> {
    let list = list.as_array().with_context(|| format!("no list: {list}"))?;
    list.iter()
        .map(|v| {
            v[key]
                .as_str()
                .map(str::to_owned)
                .with_context(|| format!("{key} of {v}"))
        })
        .collect()
}
