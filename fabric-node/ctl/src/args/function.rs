//! The arguments of `fabricctl function`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use fabric_client::types::{FailMode, FunctionHook};

use super::{EndpointRef, PackageCommand};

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
