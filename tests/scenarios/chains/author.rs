//! A function developer's environment: a folder outside the checkout, and a signing key.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use fabric_tests::lab::tested_binaries;
use fabric_tests::netns::run;
use tempfile::TempDir;

pub(super) const PACKAGE: &str = "stamp/stamp.fpk";
pub(super) const MANIFEST: &str = include_str!("stamp/function.yaml");

pub(super) struct Author {
    folder: TempDir,
    pub(super) signer: String,
}

impl Author {
    pub(super) fn new() -> Result<Self> {
        let mut author = Self {
            folder: tempfile::tempdir()?,
            signer: String::new(),
        };
        author.signer = author.function("keygen key")?.trim().to_owned();
        author.function("new stamp --lang c")?;
        Ok(author)
    }

    /// Runs `fabricctl function` in the folder, without a daemon.
    pub(super) fn function(&self, arguments: &str) -> Result<String> {
        let mut command = Command::new(tested_binaries()?.join("fabricctl"));
        command
            .current_dir(&self.folder)
            .arg("function")
            .args(arguments.split(' '));
        Ok(String::from_utf8(run(&mut command)?.stdout)?)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Builds `stamp/function.c`. `version` is a C expression.
    pub(super) fn build(&self, version: &str, manifest: &str) -> Result<()> {
        let source = format!("#define VERSION ({version})\n{}", include_str!("stamp/function.c"));
        fs::write(self.path("stamp/function.c"), source)?;
        fs::write(self.path("stamp/function.yaml"), manifest)?;
        self.function("build stamp").map(drop)
    }

    pub(super) fn sign(&self) -> Result<()> {
        self.function(&format!("sign {PACKAGE} --key key")).map(drop)
    }
}
