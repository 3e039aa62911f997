//! Arguments of `history`, `diff`, `rollback`, `conflicts` and `backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use fabric_client::types::kinds;
use fabric_client::types::moment::Moment;
use fabric_client::types::version::{Precondition, Version};
use membership::id::Label;
use overlay::object::Kind;

/// Arguments of `history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// Show only objects of this kind
    #[arg(value_parser = kinds::parse)]
    pub kind: Option<Kind>,

    /// Show only the object with this name
    pub name: Option<Label>,

    /// The domain; not needed for a named Domain
    #[arg(short, long)]
    pub domain: Option<Label>,

    /// Show only the changes after a time (2026-01-31T14:00:00Z), an age (15m), or a version
    #[arg(long, value_name = "TIME|AGE|VERSION")]
    pub since: Option<Moment>,

    /// Maximum number of entries
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub limit: u16,
}

/// Arguments of `diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The domain
    #[arg(short, long)]
    pub domain: Label,

    /// A time (2026-01-31T14:00:00Z), an age (15m), or a version (the time it was written)
    #[arg(long, value_name = "TIME|AGE|VERSION")]
    pub at: Moment,
}

/// Arguments of `rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The domain
    #[arg(short, long)]
    pub domain: Label,

    /// A time (2026-01-31T14:00:00Z), an age (15m), or a version (the time it was written)
    #[arg(long, value_name = "TIME|AGE|VERSION")]
    pub to: Moment,

    /// Show the changes, or what blocks them, without writing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `conflicts`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ConflictsArgs {
    /// Show only this domain
    #[arg(short, long)]
    pub domain: Option<Label>,

    /// Without a subcommand, list the conflicts
    #[command(subcommand)]
    pub command: Option<ConflictsCommand>,
}

/// The subcommands of `conflicts`.
#[derive(Debug, Subcommand)]
pub enum ConflictsCommand {
    /// Resolve a conflict by choosing one of its versions
    #[command(after_help = "Examples:
  fabricctl conflicts resolve network front -d red --take v5f0e2c9a7b114d32

The chosen version is written again and supersedes all conflicting versions. To merge them, apply a manifest instead.")]
    Resolve(ResolveArgs),
}

/// Arguments of `conflicts resolve`.
#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// The kind
    #[arg(value_parser = kinds::parse, help = kinds::help())]
    pub kind: Kind,

    /// The object's name
    pub name: Label,

    /// The object's domain; not needed for a Domain
    #[arg(short, long)]
    pub domain: Option<Label>,

    /// The version to keep, as listed by `fabricctl conflicts`
    #[arg(long, value_name = "VERSION")]
    pub take: Version,

    /// Resolve only if the object still has this version, which identifies the set of conflicting versions
    #[arg(long = "if-version", value_name = "VERSION", value_parser = Precondition::version)]
    pub only_if: Option<Precondition>,
}

/// Arguments of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Output file, created with mode 0600
    pub file: PathBuf,

    /// Overwrite FILE if it exists
    #[arg(long)]
    pub force: bool,
}
