//! A user's `fabricctl` on fab1, with a working directory.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{command, run};
use serde_json::Value;
use tempfile::TempDir;

/// The exit code of a forbidden request.
pub(super) const DENIED: i32 = 77;

pub(super) struct Shell<'a> {
    lab: &'a Lab,
    api: String,
    pub(super) folder: TempDir,
}

impl<'a> Shell<'a> {
    /// Uses the socket of fab1.
    pub(super) fn root(lab: &'a Lab) -> Result<Self> {
        let api = format!("--api unix:{}/api.sock", lab.host_folder("fab1").display());
        Ok(Self {
            lab,
            api,
            folder: TempDir::new()?,
        })
    }

    /// Creates a user on fab1, who connects to fab2 over HTTPS.
    pub(super) fn user(lab: &'a Lab, arguments: &str) -> Result<Self> {
        let root = Self::root(lab)?;
        root.ok(&format!("user create {arguments} --out user.pem"))?;
        Ok(root.via("192.0.2.2"))
    }

    pub(super) fn via(self, address: &str) -> Self {
        Self {
            api: format!("--api https://{address} --identity user.pem"),
            ..self
        }
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        let path = self.folder.path().join(name);
        fs::create_dir_all(path.parent().context("no parent")?)?;
        Ok(fs::write(path, content)?)
    }

    /// Applies a manifest, which stays in `m.yaml`.
    pub(super) fn apply(&self, manifest: &str) -> Result<String> {
        self.write("m.yaml", manifest)?;
        self.exits(0, "apply --wait -f m.yaml", &[])
    }

    pub(super) fn ok(&self, line: &str) -> Result<String> {
        Ok(String::from_utf8(run(&mut self.fabricctl(line)?)?.stdout)?)
    }

    pub(super) fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} -o json"))?)?)
    }

    /// Checks the exit code and some words of the output, and returns both output streams.
    pub(super) fn exits(&self, code: i32, line: &str, words: &[&str]) -> Result<String> {
        let output = self.fabricctl(line)?.output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && words.iter().all(|it| text.contains(it)),
            "{line}: expected {code} with {words:?}, got {}: {text:.2000}",
            output.status
        );
        Ok(text)
    }

    /// Checks that `get` lists exactly these names.
    pub(super) fn lists(&self, what: &str, names: &[&str]) -> Result<()> {
        let listed = self.ok(&format!("get {what} -o name"))?;
        ensure!(
            Vec::from_iter(listed.split_whitespace()) == names,
            "get {what}: {listed}"
        );
        Ok(())
    }

    pub(super) fn fabricctl(&self, line: &str) -> Result<Command> {
        let program = self.lab.binaries()?.join("fabricctl");
        Ok(self.command(&program.to_string_lossy(), &format!("{} {line}", self.api)))
    }

    pub(super) fn command(&self, program: &str, line: &str) -> Command {
        let mut command = command(&self.lab.netns("fab1"), program);
        command.current_dir(&self.folder).args(line.split_whitespace());
        command
    }
}
