//! The arguments of `fabricctl quarantine`.

use clap::Subcommand;
use membership::id::Label;

/// The subcommands of `quarantine`.
#[derive(Debug, Subcommand)]
pub enum QuarantineCommand {
    /// List the domains quarantined on this host and their latest changes
    #[command(after_help = "Examples:
  fabricctl quarantine list
  fabricctl quarantine list -o json | jq '.[].written_last'

A domain is quarantined when processing it panics or crashes the daemon twice in a row. Its installed forwarding state is
kept. Processing is retried automatically after the domain changes.")]
    #[command(alias = "ls")]
    List,

    /// Resume processing a quarantined domain
    #[command(after_help = "Examples:\n  fabricctl quarantine release red")]
    Release {
        /// The domain
        domain: Label,
    },
}
