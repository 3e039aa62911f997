//! Loads Fabric's nftables tables, and restores them.

use std::io;
use std::process::Stdio;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::error::Error;

/// What a table was like after it was loaded.
#[derive(Debug, Default)]
pub(crate) struct Snapshot(Option<String>);

impl Snapshot {
    /// Runs the script unless the table is unchanged since the last time.
    pub(crate) async fn restore(&mut self, table: &str, script: &str) -> Result<(), Error> {
        if self.0.is_some() && list(table).await == self.0 {
            return Ok(());
        }
        // The table may be flushed between loading and listing, so a new listing counts only if it repeats.
        for _ in 0..3 {
            load(table, script).await?;
            let previous = std::mem::replace(&mut self.0, list(table).await);
            if previous == self.0 {
                break;
            }
        }
        Ok(())
    }
}

/// Leaves out the elements that packets have added, which are those with a timeout.
async fn list(table: &str) -> Option<String> {
    let listing = String::from_utf8(run(&format!("list table inet {table}")).await.ok()?).ok()?;
    Some(
        listing
            .lines()
            .filter(|line| !line.contains(" timeout ") || line.contains('@'))
            .collect(),
    )
}

/// Updates a table, or replaces it if its declarations conflict with the script's, as after an upgrade.
pub(crate) async fn load(table: &str, script: &str) -> Result<(), Error> {
    if run(script).await.is_err() {
        run(&format!("table inet {table}\ndelete table inet {table}\n{script}")).await?;
    }
    Ok(())
}

/// Runs a script as one transaction, and returns its output without counters.
pub(crate) async fn run(script: &str) -> Result<Vec<u8>, Error> {
    let run = async {
        let mut command = Command::new("nft");
        command.args(["--stateless", "--file", "-"]).kill_on_drop(true);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(script.as_bytes()).await?;
        }
        let output = child.wait_with_output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(io::Error::other(
                errors.lines().next().unwrap_or("it failed").to_owned(),
            )),
        }
    };
    run.await.map_err(Error::Nftables)
}
