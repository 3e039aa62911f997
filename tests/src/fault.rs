//! Fault injection for lab hosts, in addition to that of `lab.sh`.

use std::fs::rename;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub use crate::compat::fault::*;
use crate::inject::links;
use crate::lab::Lab;
use crate::netns::run;

/// The name prefix of the pin folder that holds one build's tables.
const TABLES_PREFIX: char = 'v';
/// The pin folder of a previous build's maps that await migration.
const FORMER: &str = "former";
/// The connection state maps, whose layout may change between builds.
const CONNECTION_MAPS: [&str; 5] = ["CONNECTIONS", "HALF_OPEN", "CROWDED", "ESTABLISHED", "FRAGMENTS"];

/// The kernel's clock tick, the unit of process start times.
const TICK: Duration = Duration::from_millis(10);

/// A daemon paused with SIGSTOP. It resumes on drop.
#[derive(Debug)]
pub struct Stopped(Pid);

impl Stopped {
    pub fn daemon(lab: &Lab, host: &str) -> Result<Self> {
        let (pid, _) = process(lab, host)?;
        kill(pid, Signal::SIGSTOP)?;
        Ok(Self(pid))
    }
}

/// The PID of a host's daemon, and its start time in ticks since boot.
fn process(lab: &Lab, host: &str) -> Result<(Pid, u64)> {
    let file = lab.host_folder(host).join("pid");
    let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let (pid, began) = text.trim().split_once(' ').with_context(|| format!("{host}: {text}"))?;
    Ok((Pid::from_raw(pid.parse()?), began.parse()?))
}

/// The start time of a host's daemon, since boot.
pub fn start_time(lab: &Lab, host: &str) -> Result<Duration> {
    let (_, ticks) = process(lab, host)?;
    Ok(TICK * u32::try_from(ticks)?)
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // Fails only if the daemon was killed in the meantime.
        let _gone = kill(self.0, Signal::SIGCONT);
    }
}

/// The folder of a host's pins; its daemon must have run.
pub fn pins(lab: &Lab, host: &str) -> Result<PathBuf> {
    let all = lab.host_folder(host).join("bpf/fabric");
    let mut nodes = std::fs::read_dir(&all).with_context(|| all.display().to_string())?;
    Ok(nodes.next().context("no pins")??.path())
}

/// A host's build-specific pin folders, sorted. There is only one, except during an upgrade.
pub fn builds(lab: &Lab, host: &str) -> Result<Vec<String>> {
    let mut names = std::fs::read_dir(pins(lab, host)?)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<Result<Vec<_>>>()?;
    names.retain(|name| name.starts_with(TABLES_PREFIX) || name == FORMER);
    names.sort();
    Ok(names)
}

/// The pin path of a table. Fails if the host has the tables of several builds.
pub fn pin(lab: &Lab, host: &str, table: &str) -> Result<PathBuf> {
    match &builds(lab, host)?[..] {
        [own] => Ok(pins(lab, host)?.join(own).join(table)),
        more => anyhow::bail!("{host} has the tables of several builds: {more:?}"),
    }
}

/// Makes a stopped host's pins look like those of a build with other map layouts: moves the tables to another version's
/// folder, and sets the connection maps aside as if their size had changed. The next daemon must ignore those tables,
/// and migrate the connection maps.
pub fn simulate_other_build(lab: &Lab, host: &str) -> Result<()> {
    let pins = pins(lab, host)?;
    for name in builds(lab, host)? {
        ensure!(
            name.starts_with(TABLES_PREFIX),
            "{host} has not finished its previous upgrade"
        );
        rename(pins.join(name), pins.join(format!("{TABLES_PREFIX}0")))?;
    }
    let former = pins.join(FORMER);
    std::fs::create_dir(&former)?;
    for map in CONNECTION_MAPS {
        rename(pins.join("state").join(map), former.join(map))?;
    }
    Ok(())
}

/// Removes a host's pins, and every link except loopback and its uplink.
pub fn wipe_kernel_state(lab: &Lab, host: &str) -> Result<()> {
    let pins = lab.host_folder(host).join("bpf/fabric");
    std::fs::remove_dir_all(&pins).with_context(|| pins.display().to_string())?;
    for link in links(&lab.netns(host))? {
        let name = link["ifname"].as_str().context("no name")?;
        if !["lo", "eth0"].contains(&name) {
            run(Command::new("ip").args(["-n", &lab.netns(host), "link", "delete", name]))?;
        }
    }
    Ok(())
}
