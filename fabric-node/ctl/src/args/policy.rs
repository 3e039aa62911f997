//! The arguments of `policy`.

use clap::{Args, Subcommand};
use membership::id::Label;

/// The commands that read a domain's traffic history.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Print policies that allow the recorded traffic and nothing else; nothing is applied
    #[command(after_help = "Examples:
  fabricctl policy propose shop --by app > policy.yaml
  fabricctl policy propose kubernetes --by app --kubernetes --namespace shop")]
    Propose {
        #[command(flatten)]
        period: PeriodArgs,
        /// The label by which endpoints are grouped; may be repeated
        #[arg(long, required = true, value_name = "LABEL")]
        by: Vec<String>,
        /// Also allow unanswered UDP and connections of unknown direction, instead of listing them for review
        #[arg(long)]
        include_unconfirmed: bool,
        /// Print Kubernetes NetworkPolicies
        #[arg(long)]
        kubernetes: bool,
        /// Only for the pods of this namespace
        #[arg(short, long, requires = "kubernetes")]
        namespace: Option<String>,
    },
    /// List who connected to whom
    #[command(after_help = "Examples:\n  fabricctl policy traffic shop --since 1d")]
    Traffic(PeriodArgs),
    /// List the allow rules that no recorded connection needs
    #[command(after_help = "Examples:\n  fabricctl policy unused shop")]
    Unused(PeriodArgs),
}

/// A period of a domain's traffic history.
#[derive(Debug, Args)]
pub struct PeriodArgs {
    /// A domain that has trafficHistory
    #[arg(value_name = "DOMAIN", required_unless_present = "domain", conflicts_with = "domain")]
    pub scope: Option<Label>,
    /// The same
    #[arg(short, long)]
    pub domain: Option<Label>,
    /// An age such as 7d, or a time [default: all that is kept]
    #[arg(long, value_name = "AGE|TIME")]
    pub since: Option<String>,
}
