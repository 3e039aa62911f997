//! Creates named network namespaces, and runs closures and commands in them.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::thread;

use anyhow::{Context as _, Result, bail};
use nix::sched::{CloneFlags, setns};

/// A namespace that is deleted on drop.
#[derive(Debug)]
pub struct Netns {
    /// Its name under `/run/netns`.
    pub name: String,
}

impl Netns {
    /// Creates the namespace, with loopback up. Fails if the name is taken.
    pub fn make(name: impl Into<String>) -> Result<Self> {
        let made = Self { name: name.into() };
        run(Command::new("ip").args(["netns", "add", &made.name]))?;
        run(Command::new("ip").args(["-n", &made.name, "link", "set", "lo", "up"]))?;
        Ok(made)
    }

    /// Makes an isolated host whose interface `eth0` has the address 192.0.2.1.
    pub fn host(name: &str) -> Result<Self> {
        let host = Self::make(format!("host{}-{name}", std::process::id()))?;
        host.ip("link add eth0 up type veth peer name wire")?;
        host.ip("link set wire up")?;
        host.ip("address add 192.0.2.1/24 dev eth0")?;
        Ok(host)
    }

    /// Runs `ip` in it, with space-separated arguments.
    pub fn ip(&self, arguments: &str) -> Result<()> {
        run(Command::new("ip").args(["-n", &self.name]).args(arguments.split(' '))).map(drop)
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("ip").args(["netns", "delete", &self.name])) {
            eprintln!("    namespace {} stays: {error:#}", self.name);
        }
    }
}

fn file(name: &str) -> PathBuf {
    PathBuf::from("/run/netns").join(name)
}

/// Runs `f` inside a namespace, on a thread of its own. Sockets and devices that it opens stay in that namespace.
pub fn inside<T: Send>(name: &str, f: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let namespace = File::open(file(name)).with_context(|| format!("namespace {name}"))?;
    let body = move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        f()
    };
    thread::scope(|scope| match scope.spawn(body).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
    .with_context(|| format!("in namespace {name}"))
}

/// A command that will run inside a namespace. bpffs stays visible in it.
#[must_use]
pub fn command(name: &str, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", file(name).display())).arg(program);
    command
}

/// Runs a command to completion. A non-zero exit becomes an error that includes its stderr.
pub fn run(command: &mut Command) -> Result<Output> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(output)
}

/// Runs a command line of space-separated words in a namespace, and returns its standard output.
pub fn output(name: &str, line: &str) -> Result<String> {
    let mut words = line.split_whitespace();
    let program = words.next().context("no program")?;
    Ok(String::from_utf8(run(command(name, program).args(words))?.stdout)?)
}
