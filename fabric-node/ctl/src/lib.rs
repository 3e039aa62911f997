//! `fabricctl`, a stateless client. All decisions are made by the daemon.
//!
//! The package `fabric-node` builds the same program with one more command, `function test`, which loads eBPF code.

pub mod args;
mod command;
mod compat;
mod error;
mod output;

use std::io::{Stderr, Stdout, Write as _};
use std::process::ExitCode;

use self::args::Cli;
pub use self::args::usage;
pub use self::command::run::{leave, node_id_at_socket, run};
pub use self::compat::ctl::*;
pub use self::error::Problem;

/// What `fabric-node` needs to add commands.
pub mod extend {
    pub use crate::command::package::{open as open_package, refused, unusable};
    pub use crate::command::pages::man;
    pub use crate::output::show::show;
    pub use crate::output::tables::grid;
}

/// Parses the process's arguments, passes them to `run`, and reports its error.
pub async fn main(run: impl AsyncFnOnce(Cli, &mut Stdout, &mut Stderr) -> Result<(), Problem>) -> ExitCode {
    let cli =
        Cli::parse_qualified(std::env::args_os().collect()).unwrap_or_else(|error| usage::exit_with_usage(&error));
    let output = cli.output;
    let Err(problem) = run(cli, &mut std::io::stdout(), &mut std::io::stderr()).await else {
        return ExitCode::SUCCESS;
    };
    // If standard error is closed, there is nowhere to report that.
    let _closed = std::io::stderr().write_all(problem.formatted(output).as_bytes());
    problem.exit().into()
}
