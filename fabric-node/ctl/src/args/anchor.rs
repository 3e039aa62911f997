//! The arguments of `fabricctl anchor`.

use clap::Subcommand;

/// The subcommands of `anchor`.
#[derive(Debug, Subcommand)]
pub enum AnchorCommand {
    /// List the anchors, their state as seen from this node, and the quorum size
    #[command(after_help = "Examples:\n  fabricctl anchor list\n  fabricctl anchor list -o json | jq .majority")]
    #[command(alias = "ls")]
    List,

    /// Promote a node to anchor and give it the cluster's CA key
    #[command(after_help = "Examples:
  fabricctl anchor add h4

Run this on an anchor, over the unix socket. It needs a quorum (majority) of the anchors. Three anchors tolerate one
failure and five tolerate two; two tolerate none.")]
    Add {
        /// Name or ID of the node
        #[arg(value_parser = super::values::node)]
        node: String,
    },

    /// Demote an anchor to an ordinary node, which deletes its copy of the CA key
    #[command(after_help = "Examples:
  fabricctl anchor remove h1

Run this on an anchor, over the unix socket. It needs a quorum (majority) of the current anchors; the anchor being removed
may be offline. You cannot remove the last anchor, or a healthy one if that would lose quorum.")]
    Remove {
        /// Name or ID of the anchor
        #[arg(value_parser = super::values::node)]
        node: String,
    },
}
