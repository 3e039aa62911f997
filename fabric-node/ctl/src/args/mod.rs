//! The command line of `fabricctl`.

mod anchor;
mod ca;
mod changes;
mod cluster;
mod encryption;
mod node;
mod objects;
mod observe;
mod output;
mod package;
mod qualified;
mod quarantine;
pub mod usage;
mod user;
mod values;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
pub use fabric_client::Api;
use fabric_client::exit;
use fabric_client::types::version::Precondition;
use fabric_client::types::{FailMode, FunctionHook, kinds};
use membership::id::Label;
use overlay::object::Kind;

pub use self::anchor::AnchorCommand;
pub use self::ca::{CaCommand, ExportArgs, RotateArgs};
pub use self::changes::{
    BackupArgs, ConflictsArgs, ConflictsCommand, DiffArgs, HistoryArgs, ResolveArgs, RollbackArgs,
};
pub use self::cluster::ClusterCommand;
pub use self::encryption::{EncryptionCommand, EncryptionWait};
pub use self::node::NodeCommand;
pub use self::objects::{CompareArgs, DeleteManyArgs, ListArgs};
pub use self::observe::{CaptureArgs, FlowsArgs, TraceArgs};
pub use self::output::Output;
pub use self::package::{Language, PackageCommand};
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
it has any), and no alarm says that it cannot forward or accept changes."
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

A rollback atomically restores earlier versions and deletes newer objects, up to 256 changes. It appears in the history
under your name and can itself be rolled back. It is refused if it would delete an attached endpoint, needs a resource
that another domain now uses, or needs a version missing from this node's history.")]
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

A backup is a snapshot of one node's objects with their authors and times, as JSON lines followed by a digest. The file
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

    /// Manage the cluster version
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),

    /// Show the encrypted tunnels between hosts, and rotate their keys
    #[command(subcommand, arg_required_else_help = true)]
    Encryption(EncryptionCommand),

    /// Create join tokens
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenCommand),

    /// Create, list and revoke user certificates for remote API access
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

/// The subcommands of `endpoint`.
#[derive(Debug, Subcommand)]
pub enum EndpointCommand {
    /// Attach an endpoint to a network namespace or an interface of this host
    #[command(after_help = "Examples:
  fabricctl endpoint attach red/web-1 --netns web          # creates eth0 in /run/netns/web
  fabricctl endpoint attach red/vm-1 --interface tap0      # uses an existing interface

Waits up to 1 s for the domain's reachable hosts to confirm the attachment, and warns if any does not.")]
    Attach(AttachArgs),

    /// Detach an endpoint from this host, or remove its standby port
    #[command(after_help = "Examples:\n  fabricctl endpoint detach red/web-1")]
    Detach {
        /// DOMAIN/NAME of the endpoint
        #[arg(value_name = "DOMAIN/NAME")]
        endpoint: EndpointRef,

        /// Succeed without a change if the endpoint is attached elsewhere or does not exist
        #[arg(long)]
        local: bool,

        /// Detach only if the endpoint is bound to this interface; implies --local
        #[arg(long, value_name = "NAME")]
        interface: Option<String>,
    },
}

/// Arguments of `endpoint attach`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("where").required(true).args(["netns", "interface", "host"]))]
pub struct AttachArgs {
    /// DOMAIN/NAME of the endpoint
    #[arg(value_name = "DOMAIN/NAME")]
    pub endpoint: EndpointRef,

    /// Network namespace: a name under /run/netns, or a path such as /proc/1234/ns/net
    #[arg(long, value_name = "NAME|PATH")]
    pub netns: Option<String>,

    /// Name of the interface to create in the namespace [default: eth0]
    #[arg(long, value_name = "NAME", conflicts_with = "interface")]
    pub ifname: Option<String>,

    /// An interface of this host
    #[arg(long, value_name = "NAME")]
    pub interface: Option<String>,

    /// Give this host itself an interface in the domain, named fabhost
    #[arg(long, conflicts_with_all = ["ifname", "standby"])]
    pub host: bool,

    /// Prepare for a live migration: the endpoint moves here when the guest sends its first frame on the interface
    #[arg(long, conflicts_with = "netns")]
    pub standby: bool,
}

/// Arguments of `drops`.
#[derive(Debug, Args)]
pub struct DropsArgs {
    /// Keep running and show new drops every second
    #[arg(long)]
    pub watch: bool,
}

/// The subcommands of `function`.
#[derive(Debug, Subcommand)]
pub enum FunctionCommand {
    /// The commands that need no daemon
    #[command(flatten)]
    Package(PackageCommand),
    /// Send a signed package to all nodes, and create or replace its Function
    #[command(after_help = "Examples:\n  fabricctl function push red/my-filter my-filter.fpk")]
    Push {
        /// DOMAIN/NAME of the Function
        #[arg(value_name = "DOMAIN/NAME")]
        function: EndpointRef,
        /// The package
        file: PathBuf,
    },

    /// Load or replace an ABI 1 function from an object file (deprecated)
    #[command(after_help = "Examples:
  fabricctl function load red/watch --hook packet watch.o
  fabricctl function load red/gate --hook flow --fail closed ./gate.o

Requires the unix socket. The function is loaded on this host only, runs after the domain's other functions at its hook,
and persists across restarts. Replacing it loses no packet. For new functions, use `function push` and a Chain.")]
    Load(FunctionArgs),

    /// List the ABI 1 functions on this host in execution order (deprecated)
    #[command(after_help = "Examples:\n  fabricctl function list\n  fabricctl function list -o json")]
    #[command(alias = "ls")]
    List,

    /// Remove an ABI 1 function from this host (deprecated)
    #[command(after_help = "Examples:\n  fabricctl function remove red/watch")]
    Remove {
        /// DOMAIN/NAME of the function
        #[arg(value_name = "DOMAIN/NAME")]
        function: EndpointRef,
    },
}

/// Arguments of `function load`.
#[derive(Debug, Args)]
pub struct FunctionArgs {
    /// DOMAIN/NAME of the function
    #[arg(value_name = "DOMAIN/NAME")]
    pub function: EndpointRef,

    /// Object file, compiled for the bpf target
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// When the function runs
    #[arg(long, value_enum)]
    pub hook: FunctionHook,

    /// What happens to a packet if the function fails
    #[arg(long, value_enum, default_value = "closed")]
    pub fail: FailMode,
}

/// An endpoint of a domain: `DOMAIN/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointRef {
    /// Its domain.
    pub domain: Label,
    /// Its name.
    pub name: Label,
}

impl FromStr for EndpointRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (domain, name) = text.split_once('/').ok_or("write DOMAIN/NAME, as red/web-1")?;
        let label = |part: &str| part.parse().map_err(|error: membership::id::IdError| error.to_string());
        Ok(Self {
            domain: label(domain)?,
            name: label(name)?,
        })
    }
}

impl fmt::Display for EndpointRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.domain, self.name)
    }
}

#[cfg(test)]
mod tests;
