//! `node …`.

use clap::Subcommand;

/// `node …`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes, including this one
    #[command(after_help = "Examples:\n  fabricctl node list")]
    List,
    /// Removes a node from the cluster for good
    #[command(after_help = "Examples:
  fabricctl node remove h4
  fabricctl node remove --disown h4    # somebody else had it in hand

Works on the host of an anchor, over its unix socket; a majority of the anchors must agree. The node is cut off at once, its
attachments and addresses are free, its id does not return. What it wrote while nobody heard it is void. A host that is
still there leaves with `fabric-node leave`, or forgets itself with `fabric-node reset`.")]
    Remove {
        /// Name or id of the node
        node: String,

        /// Void all objects that it ever wrote, too; what they replaced counts again, as far as it is remembered
        #[arg(long)]
        disown: bool,
    },
    /// Hand a node's gateways over to other nodes.
    #[command(after_help = "Examples:
  fabricctl node drain fab1")]
    Drain {
        /// Name or ID of the node.
        node: String,
    },
    /// Let a drained node be the active gateway again.
    #[command(after_help = "Examples:
  fabricctl node undrain fab1")]
    Undrain {
        /// Name or ID of the node.
        node: String,
    },
}
