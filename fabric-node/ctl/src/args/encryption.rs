//! The arguments of `fabricctl encryption`.

use std::time::Duration;

use clap::{Args, Subcommand};

/// The subcommands of `encryption`.
#[derive(Debug, Subcommand)]
pub enum EncryptionCommand {
    /// Show each node's key and encrypted tunnels
    #[command(after_help = "Examples:
  fabricctl encryption status
  fabricctl encryption status --wait

--wait returns when the tunnels between all nodes are encrypted and no rotation is unfinished.")]
    Status(EncryptionWait),

    /// Replace the keys of all nodes, without losing packets
    #[command(after_help = "Example:
  fabricctl encryption rotate --wait

--wait returns when all nodes have deleted their old keys. A node whose daemon is down delays that until it returns or is
removed. WireGuard renews its traffic keys every two minutes by itself.")]
    Rotate(EncryptionWait),
}

/// Whether a command waits.
#[derive(Debug, Args)]
pub struct EncryptionWait {
    /// Wait as described below; on timeout, exit with 75
    #[arg(long)]
    pub wait: bool,

    /// How long to wait
    #[arg(long, requires = "wait", default_value = "60s", value_name = "DURATION", value_parser = super::values::timeout)]
    pub timeout: Duration,
}
