//! `fabricctl`, a stateless client. All decisions are made by the daemon.
//!
//! The package `fabric-node` builds the same program with one more command, `function test`, which loads eBPF code.

pub mod args;
mod command;
mod compat;
mod error;
mod output;

use std::env::args_os;
use std::io::{Stderr, Stdout, Write as _};
use std::process::ExitCode;

use clap::error::ErrorKind;
use fabric_client::Client;
use fabric_client::types::Caller;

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
pub async fn main(run: impl AsyncFn(Cli, &mut Stdout, &mut Stderr) -> Result<(), Problem>) -> ExitCode {
    let cli = match Cli::parse_qualified(args_os().collect()) {
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => with_only_domain().await.ok_or(error),
        parsed => parsed,
    };
    let cli = cli.unwrap_or_else(|error| usage::exit_with_usage(&error));
    let (output, out, err) = (cli.output, &mut std::io::stdout(), &mut std::io::stderr());
    let mut result = run(cli, out, err).await;
    if matches!(result, Err(Problem::NoDomain))
        && let Some(cli) = with_only_domain().await
    {
        result = run(cli, out, err).await;
    }
    let Err(problem) = result else {
        return ExitCode::SUCCESS;
    };
    // If standard error is closed, there is nowhere to report that.
    let _closed = std::io::stderr().write_all(problem.formatted(output).as_bytes());
    problem.exit().into()
}

/// The command line with the domain of a user who has only one.
async fn with_only_domain() -> Option<Cli> {
    let parse = |domain: &str| Cli::parse_qualified(args_os().chain(["--domain".into(), domain.into()]).collect()).ok();
    let Cli { api, identity, .. } = parse("any")?;
    let caller: Caller = Client::new(api, Some(&identity?)).ok()?.get("/v1/whoami").await.ok()?;
    let [domain] = &caller.domains[..] else { return None };
    parse(domain)
}
