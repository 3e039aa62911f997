//! The arguments of `fabricctl cluster`.

use clap::Subcommand;

/// The subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the wire versions that the nodes support, or raise the cluster version
    #[command(after_help = "Examples:
  fabricctl cluster upgrade
  fabricctl cluster upgrade --finish

Upgrade the nodes one by one, in any order; each can be downgraded until the upgrade is finished. --finish raises the cluster
version to the newest one that all nodes support, which enables its kinds and fields and locks out older releases. Run it on an
anchor, over the unix socket. It needs all nodes online (remove those that are gone) and cannot be undone.")]
    Upgrade {
        /// Raise the cluster version
        #[arg(long)]
        finish: bool,
    },
}
