//! The command line of `fabricctl`.

mod anchor;
mod ca;
mod changes;
mod cluster;
mod encryption;
mod endpoint;
mod function;
mod node;
mod objects;
mod observe;
mod output;
mod package;
mod policy;
mod qualified;
mod quarantine;
pub mod usage;
mod user;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
pub use fabric_client::Api;
use fabric_client::exit;
use fabric_client::types::kinds;
use fabric_client::types::version::Precondition;
use membership::id::Label;
use overlay::object::Kind;

pub use self::anchor::AnchorCommand;
pub use self::ca::{CaCommand, ExportArgs, RotateArgs};
pub use self::changes::{
    BackupArgs, ConflictsArgs, ConflictsCommand, DiffArgs, HistoryArgs, ResolveArgs, RollbackArgs,
};
pub use self::cluster::ClusterCommand;
pub use self::encryption::{EncryptionCommand, EncryptionWait};
pub use self::endpoint::{AttachArgs, EndpointCommand, EndpointRef};
pub use self::function::{FunctionArgs, FunctionCommand};
pub use self::node::NodeCommand;
pub use self::objects::{CompareArgs, DeleteManyArgs, ListArgs};
pub use self::observe::{CaptureArgs, FlowsArgs, TraceArgs};
pub use self::output::Output;
pub use self::package::{Language, PackageCommand};
pub use self::policy::{PeriodArgs, PolicyCommand};
pub use self::quarantine::QuarantineCommand;
pub use self::user::{TokenCommand, UserArgs, UserCommand};

/// The command-line client of a Fabric cluster.
#[derive(Debug, Parser)]
#[command(name = "fabricctl", version, propagate_version = true, arg_required_else_help = true)]
#[command(about = "Control a Fabric cluster through the local node, or through any other with --api https://HOST")]
#[command(after_help = exit::HELP)]
pub struct Cli {
    /// API address: unix:PATH, or https://HOST[:PORT] (default port 7791); for failover, several https URLs separated by commas
    #[arg(long, global = true, env = "FABRIC_API", value_name = "URL", default_value_t = Api::default())]
    pub api: Api,

    /// Identity file for https, from `fabricctl user create`
    #[arg(long, global = true, env = "FABRIC_IDENTITY", value_name = "FILE")]
    pub identity: Option<PathBuf>,

    /// Output format for results and errors
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value_t = Output::Table)]
    pub output: Output,

    /// Omit the header lines of tables
    #[arg(long, global = true)]
    pub no_headers: bool,

    /// The command to run
    #[command(subcommand)]
    pub command: Command,
}

/// The commands of `fabricctl`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the state of this node, its cluster and its datapath, and any alarms
    #[command(
        after_help = "Examples:\n  fabricctl status\n  fabricctl status -o json | jq .alarms\n  fabricctl status --wait --timeout 2m

A node is healthy when every domain is programmed, its tunnel self-test reports no problem, it reaches at least one peer (if
it has any), and no alarm says that it cannot forward or accept changes. After a restart, a gateway node with BGP also waits
the two seconds in which it announces its prefixes as a last resort."
    )]
    Status {
        /// List every node with its version, last contact, endpoints, certificate and alarms
        #[arg(long, short = 'A', conflicts_with = "wait")]
        all: bool,

        /// Wait until the node is healthy; on timeout, exit with 75, or with 69 if no daemon answers
        #[arg(long)]
        wait: bool,

        /// How long to wait
        #[arg(long, requires = "wait", default_value = "60s", value_name = "DURATION", value_parser = values::timeout)]
        timeout: Duration,
    },

    /// Show your name, role and domains
    #[command(after_help = "Examples:\n  fabricctl whoami")]
    Whoami,

    /// Show the version of this program; `status --all` has those of the nodes
    #[command(after_help = "Examples:\n  fabricctl version")]
    Version,

    /// Write the state of this node and its cluster to a file for a bug report
    #[command(after_help = "Examples:\n  fabricctl report report.json

The file has versions, alarms, states and counters. Names, addresses and messages are replaced by placeholders.
It has no keys, objects or logs.")]
    Report {
        /// The JSON file to write
        file: PathBuf,
        /// Overwrite FILE if it exists
        #[arg(long)]
        force: bool,
    },

    /// List the other nodes of the cluster
    #[command(
        after_help = "Examples:\n  fabricctl peers\n  fabricctl peers -o json | jq '.[] | select(.state != \"live\")'"
    )]
    Peers,

    /// Create or update objects from manifests
    #[command(after_help = "Examples:
  fabricctl apply -f red.yaml --wait
  fabricctl apply -f tenants/
  generate | fabricctl apply -f -
  fabricctl get network front -d red -o yaml > front.yaml; $EDITOR front.yaml; fabricctl apply -f front.yaml
  fabricctl apply -f front.yaml --if-version none          # only if it does not exist

A manifest with a `version`, as written by `get -o yaml`, is applied only if the object still has that version. Omit
`version` to overwrite unconditionally.

An apply is atomic per domain for up to 256 changes. Larger applies are written in batches; repeat an interrupted one to
complete it. If the changes that affect policy exceed one batch, the domain's traffic is denied while they are written.

Manifests are YAML or JSON, up to 48 MiB and 200,000 documents per apply:
  kind: Network
  domain: red
  name: front
  spec:
    subnets: [10.0.0.0/24, \"fd00:1::/64\"]")]
    Apply(ApplyArgs),

    /// List objects of a kind
    #[command(
        after_help = "Examples:\n  fabricctl get domains\n  fabricctl get endpoints -d red\n  fabricctl get network front -d red -o yaml\n  fabricctl get all -d red -o yaml\n  fabricctl get endpoints -l app=web -o wide -w"
    )]
    #[command(name = "get")]
    List(ListArgs),
    /// `get` of one kind, for programs that construct commands.
    #[command(skip)]
    Get(GetArgs),
    /// Show the fields of a kind
    #[command(after_help = "Examples:\n  fabricctl explain network\n  fabricctl explain policy.spec.ingress")]
    Explain {
        /// A kind, or a path of fields in it
        #[arg(value_name = "KIND[.FIELD…]")]
        path: String,
    },

    /// Show an object, its conditions and the hosts that have applied it
    #[command(
        after_help = "Examples:\n  fabricctl describe endpoint web-1 -d red\n  fabricctl describe policy web -d red"
    )]
    Describe(NamedArgs),

    /// Change an object in $VISUAL, $EDITOR or vi
    #[command(after_help = "Examples:\n  fabricctl edit policy web -d red")]
    Edit(NamedArgs),

    /// Delete objects that no other object depends on
    #[command(
        after_help = "Examples:\n  fabricctl delete endpoint web-1 -d red\n  fabricctl delete -f red.yaml\n  fabricctl delete domain red --cascade\n  fabricctl delete network lan -d red --if-version v5f0e2c9a7b114d32"
    )]
    #[command(name = "delete")]
    DeleteMany(DeleteManyArgs),
    /// `delete` of one object, for programs that construct commands.
    #[command(skip)]
    Delete(DeleteArgs),

    /// Show the change history, newest first
    #[command(after_help = "Examples:
  fabricctl history -d red
  fabricctl history network front -d red
  fabricctl history -d red --limit 1000 -o json | jq '.entries[] | select(.author | startswith(\"alice@\"))'

Each node keeps the last 10,000 replaced versions per domain, up to 8 MiB. It lacks versions that were both written and
replaced while it was offline; the STATE and WHAT columns mark such gaps. Times come from the writing node's clock.")]
    History(HistoryArgs),

    /// Compare the stored objects with manifests or with an earlier state
    #[command(after_help = "Examples:
  fabricctl diff -f red.yaml
  fabricctl diff -d red --at 15m
  fabricctl diff -d red --at 2026-01-31T14:00:00Z
  fabricctl diff -d red --at v5f0e2c9a7b114d32             # right after that version was written

- marks removed lines, + added lines. With -f, the exit code is 1 if anything differs; with --at it is 0.")]
    #[command(name = "diff")]
    Compare(CompareArgs),
    /// `diff --at`, for programs that construct commands.
    #[command(skip)]
    Diff(DiffArgs),

    /// Restore the objects of a domain to an earlier state
    #[command(after_help = "Examples:
  fabricctl rollback -d red --to 15m --dry-run
  fabricctl rollback -d red --to v5f0e2c9a7b114d32

A rollback restores earlier versions and deletes newer objects, in the same batches as an apply. Deleted endpoints get their
addresses and running workloads back. A rollback can itself be rolled back. It is refused if it would delete an attached
endpoint, needs a resource that another domain now uses, or needs a version missing from this node's history.")]
    Rollback(RollbackArgs),

    /// List and resolve concurrent writes, and list discarded writes of removed nodes
    #[command(after_help = "Examples:
  fabricctl conflicts
  fabricctl conflicts -d red
  fabricctl conflicts resolve network front -d red --take v5f0e2c9a7b114d32

Every node shows the same conflicts. Resolve one with `resolve`, or by applying the object again.

Writes from a removed node that never reached a quorum of anchors are discarded. Nodes that received them list
them, so that you can apply them again.")]
    Conflicts(ConflictsArgs),

    /// Back up all objects of all domains to a file
    #[command(after_help = "Examples:
  fabricctl backup /var/backups/fabric-$(date +%F).jsonl
  fabricctl --api https://192.0.2.2 --identity alice.pem backup fabric.jsonl

A backup is a snapshot of one node's objects and allocated addresses, as JSON lines followed by a digest. The file
appears only once it is complete and verified. It contains no keys, history or host state such as attachments.
`fabric-node init --restore FILE` creates a new cluster from it.")]
    Backup(BackupArgs),

    /// Attach and detach workloads on this host
    #[command(subcommand, arg_required_else_help = true)]
    Endpoint(EndpointCommand),

    /// Show this node's packet drops by reason
    #[command(after_help = "Examples:\n  fabricctl drops\n  fabricctl drops --watch")]
    Drops(DropsArgs),

    /// Show a connection's steps on each host, and the rule and change that decide it
    Trace(TraceArgs),

    /// List connections or recent drops across hosts
    Flows(FlowsArgs),

    /// Propose and review policies from a domain's traffic history
    #[command(subcommand, arg_required_else_help = true)]
    Policy(PolicyCommand),

    /// Capture an endpoint's packets as pcapng
    Capture(CaptureArgs),

    /// Serve the read-only web console on loopback, with your identity
    #[command(
        after_help = "Examples:\n  fabricctl console\n  ssh -tL 8080:127.0.0.1:8080 host1 sudo fabricctl console --port 8080"
    )]
    Console {
        /// The TCP port; 0 chooses a free one
        #[arg(long, default_value_t = 0)]
        port: u16,
    },

    /// Build, test, sign and distribute network functions
    #[command(subcommand, arg_required_else_help = true)]
    Function(FunctionCommand),

    /// Manage anchors, the nodes that vote on joins, removals and address allocation
    #[command(subcommand, arg_required_else_help = true)]
    Anchor(AnchorCommand),

    /// Show, rotate and export the cluster's certificate authority (CA)
    #[command(subcommand, arg_required_else_help = true)]
    Ca(CaCommand),

    /// List, drain, undrain and remove nodes
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeCommand),

    /// List and release domains quarantined on this host after repeated crashes
    #[command(subcommand, arg_required_else_help = true)]
    Quarantine(QuarantineCommand),

    /// Raise the cluster version, or recover from a lost quorum
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),

    /// Show the encrypted tunnels between hosts, and rotate their keys
    #[command(subcommand, arg_required_else_help = true)]
    Encryption(EncryptionCommand),

    /// Create, list and revoke join tokens
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenCommand),

    /// Create, renew, list and revoke user certificates for remote API access
    #[command(subcommand, arg_required_else_help = true)]
    User(UserCommand),

    /// Print a shell completion script
    #[command(after_help = "Examples:\n  fabricctl completions bash > /etc/bash_completion.d/fabricctl")]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },

    /// Write the man pages of fabric-node and fabricctl
    #[command(hide = true)]
    Man {
        /// Output directory
        directory: PathBuf,
    },
}

/// Arguments of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// A manifest, a directory with .yaml, .yml and .json files, or - for standard input
    #[arg(short, long = "file", required = true, value_name = "FILE|DIR|-")]
    pub files: Vec<PathBuf>,

    /// Include subdirectories
    #[arg(short = 'R', long)]
    pub recursive: bool,

    /// Delete objects that are not in the manifests, in the domains that they define, except those of other owners,
    /// Functions and the endpoints of containers
    #[arg(long)]
    pub prune: bool,

    /// Mark the objects as managed by NAME; --prune then deletes only objects of this owner
    #[arg(long, value_name = "NAME")]
    pub owner: Option<Label>,

    /// Wait until all reachable hosts have applied the change (exit code 75 after 30 s)
    #[arg(long)]
    pub wait: bool,

    /// Validate and list the objects that would change, without writing anything
    #[arg(long)]
    pub dry_run: bool,

    /// With --dry-run, list the recorded traffic since then that the change would deny
    #[arg(long, requires = "dry_run", value_name = "AGE|TIME")]
    pub since: Option<String>,

    /// Wait until N other nodes have stored the change (exit code 75 after 20 s; the change is kept)
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub replicas: usize,

    /// Apply a single object only if it has this version, or with none, only if it does not exist
    #[arg(long = "if-version", value_name = "VERSION|none", value_parser = Precondition::version_or_none)]
    pub only_if: Option<Precondition>,
}

/// Arguments of `get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// The kind
    #[arg(value_parser = kinds::parse, help = kinds::help())]
    pub kind: Kind,

    /// Show only this object
    pub name: Option<Label>,

    /// The domain [default: all domains]
    #[arg(short, long)]
    pub domain: Option<Label>,
}

/// Names one object.
#[derive(Debug, Args)]
pub struct NamedArgs {
    /// The kind
    #[arg(value_parser = kinds::parse, help = kinds::help())]
    pub kind: Kind,

    /// The object's name
    pub name: Label,

    /// The object's domain; not needed for a Domain
    #[arg(short, long)]
    pub domain: Option<Label>,
}

/// Arguments of `delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The object to delete
    #[command(flatten)]
    pub object: NamedArgs,

    /// Also delete dependent objects
    #[arg(long)]
    pub cascade: bool,

    /// Show what would be deleted, without deleting anything
    #[arg(long)]
    pub dry_run: bool,

    /// Wait until N other nodes have stored the change (exit code 75 after 20 s; the change is kept)
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub replicas: usize,

    /// Delete only if the object has this version
    #[arg(long = "if-version", value_name = "VERSION", value_parser = Precondition::version)]
    pub only_if: Option<Precondition>,
}

/// Arguments of `drops`.
#[derive(Debug, Args)]
pub struct DropsArgs {
    /// Keep running and show new drops every second
    #[arg(long)]
    pub watch: bool,
}

#[cfg(test)]
mod tests;
