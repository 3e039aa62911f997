//! The arguments of `fabricctl ca`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The subcommands of `ca`.
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Show the trusted roots and how many nodes have a certificate from each
    #[command(after_help = "Examples:\n  fabricctl ca show\n  fabricctl ca show -o json | jq -r '.pending[]'")]
    Show,

    /// Rotate the cluster's CA in two steps, without downtime
    #[command(after_help = "Examples:
  fabricctl ca rotate               # add a new root; the old one stays trusted while nodes renew
  fabricctl ca show                 # check progress
  fabricctl ca rotate --finish      # stop trusting the old root

Run this on an anchor, over the unix socket. A quorum of the anchors must agree and store the new key. Offline nodes renew
their certificates when they return. Existing join tokens and identity files lack the new root: replace them with
`token create` and `user renew`.")]
    Rotate(RotateArgs),

    /// Export the trusted root certificates, without their keys
    #[command(after_help = "Examples:
  fabricctl ca export fabric-ca.pem
  openssl x509 -in fabric-ca.pem -noout -fingerprint -sha256

Use the file in clients that verify node certificates, such as Prometheus. Every node's certificate is valid for
peer.CLUSTER-ID.fabric.internal. Export again during a CA rotation, when there are two roots.")]
    Export(ExportArgs),
}

/// Arguments of `ca rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Stop trusting the old root; refused until all nodes have a certificate from the new one
    #[arg(long, conflicts_with = "cancel")]
    pub finish: bool,

    /// With --finish: disconnect nodes that have not renewed, until an anchor issues them a certificate
    #[arg(long, requires = "finish")]
    pub force: bool,

    /// Stop trusting the new root; nodes renew under the old one
    #[arg(long)]
    pub cancel: bool,
}

/// Arguments of `ca export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Output file (PEM)
    pub file: PathBuf,

    /// Overwrite FILE if it exists
    #[arg(long)]
    pub force: bool,
}
