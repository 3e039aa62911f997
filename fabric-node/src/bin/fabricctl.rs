//! `fabricctl`: see [`fabric_node::ctl`].

use std::io::Write;
use std::process::ExitCode;

use fabric_node::ctl;
use fabric_node::exit::Exit;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = match ctl::args::Cli::parse_qualified(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => ctl::usage::exit_with_usage(&error),
    };
    let (mut out, mut err) = (std::io::stdout(), std::io::stderr());
    let output = cli.output;
    match ctl::run(cli, &mut out, &mut err).await {
        Ok(()) => Exit::Done.into(),
        Err(problem) => {
            // If standard error is closed, there is nowhere to report that.
            let _closed = err.write_all(problem.formatted(output).as_bytes());
            problem.exit().into()
        }
    }
}
