//! The arguments of `fabricctl node`.

use clap::Subcommand;

/// The subcommands of `node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes, including this one
    #[command(after_help = "Examples:\n  fabricctl node list")]
    #[command(alias = "ls")]
    List,
    /// Show a node and its alarms; the same as `describe node`
    #[command(after_help = "Examples:\n  fabricctl node describe fab1")]
    Describe {
        /// Name or ID of the node
        #[arg(value_parser = super::values::node)]
        node: String,
    },
    /// Remove a node from the cluster permanently
    #[command(after_help = "Examples:
  fabricctl node remove h4
  fabricctl node remove --disown h4    # the node was compromised

Run this on an anchor, over the unix socket. It needs a quorum of the anchors. The node is disconnected immediately, its
endpoints are detached and keep their addresses, and its ID cannot be reused.
Its writes that never reached a quorum are discarded.
If the host still works, use `fabric-node leave` there instead; `fabric-node reset` erases its state.")]
    Remove {
        /// Name or ID of the node
        #[arg(value_parser = super::values::node)]
        node: String,

        /// Also discard everything the node ever wrote, restoring earlier versions where the history has them.
        /// Objects that it created are deleted, so take a backup first
        #[arg(long)]
        disown: bool,
    },
    /// Hand a node's gateways over to other nodes.
    #[command(after_help = "Examples:
  fabricctl node drain fab1")]
    Drain {
        /// Name or ID of the node.
        #[arg(value_parser = super::values::node)]
        node: String,
    },
    /// Let a drained node be the active gateway again.
    #[command(after_help = "Examples:
  fabricctl node undrain fab1")]
    Undrain {
        /// Name or ID of the node.
        #[arg(value_parser = super::values::node)]
        node: String,
    },
}
