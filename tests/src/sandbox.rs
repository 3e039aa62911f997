//! Runs a system daemon, such as a DHCP client, with a private `/etc`, `/run`, `/var/lib`, host name and process tree.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::deadline::eventually;
use crate::netns::command;

const SETUP: &str = r#"
mount -n -t tmpfs tmpfs /run
mount -n -t tmpfs tmpfs /var/lib
mkdir /run/upper /run/work /var/lib/dhcp
cp -r "$0"/etc/. /run/upper
: >/run/upper/resolv.conf
mount -n -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work overlay /etc
ln -s "$0/log" /run/log
hostname localhost
"#;

/// A running shell script. Dropping it kills all its processes.
#[derive(Debug)]
pub struct Sandbox {
    child: Child,
    folder: TempDir,
}

impl Sandbox {
    /// Starts a script in a network namespace, with extra files below `/etc`. Its output goes to `/run/log`.
    pub fn start(netns: &str, files: &[(&str, &str)], script: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let etc = folder.path().join("etc");
        fs::create_dir(&etc)?;
        let create = |path, mode| File::options().create(true).append(true).mode(mode).open(path);
        for (name, text) in files {
            let path = etc.join(name);
            fs::create_dir_all(path.parent().context("no parent folder")?)?;
            create(path, if text.starts_with("#!") { 0o755 } else { 0o644 })?.write_all(text.as_bytes())?;
        }
        let log = create(folder.path().join("log"), 0o644)?;
        let child = command(netns, "unshare")
            .args(["--mount-proc", "--uts", "--pid", "--kill-child", "sh", "-ec"])
            // The shell must remain process 1: a daemon that changes its user would lose the signal of --kill-child.
            .arg(format!("{SETUP}{script}\nexit"))
            .arg(folder.path())
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Self { child, folder })
    }

    /// Lets the script continue past a `read`.
    pub fn resume(&self) -> Result<()> {
        Ok(writeln!(self.child.stdin.as_ref().context("no standard input")?)?)
    }

    /// Its output so far.
    pub fn log(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(self.folder.path().join("log"))?).into_owned())
    }

    /// Waits until its output contains all these texts, and returns it.
    pub fn logs(&self, texts: &[&str]) -> Result<String> {
        eventually("the expected output", || {
            let log = self.log()?;
            contains(&log, texts)?;
            Ok(log)
        })
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Both fail only if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Fails unless a program's output contains all these texts.
pub fn contains(output: &str, texts: &[&str]) -> Result<()> {
    let missing: Vec<_> = texts.iter().filter(|text| !output.contains(**text)).collect();
    ensure!(missing.is_empty(), "{missing:?} missing from:\n{output}");
    Ok(())
}

/// Fails if a program's output contains any of these texts.
pub fn lacks(output: &str, texts: &[&str]) -> Result<()> {
    let found: Vec<_> = texts.iter().filter(|text| output.contains(**text)).collect();
    ensure!(found.is_empty(), "{found:?} unexpected in:\n{output}");
    Ok(())
}
