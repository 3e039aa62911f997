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
    /// Bring the cluster back after most anchors are lost for good
    #[command(after_help = "Examples:
  fabricctl cluster recover
  fabricctl cluster recover --yes
  fabricctl cluster recover --token TOKEN

Without options, it only shows what it would do. Run it with --yes on one surviving host, then with the printed token on each
other survivor. Running workloads keep their addresses and connections. Do not use it during a network partition.")]
    Recover {
        /// Make this node the only anchor, and remove the nodes that do not answer
        #[arg(long, short)]
        yes: bool,
        /// Join the node that has recovered
        #[arg(long)]
        token: Option<String>,
    },
}
