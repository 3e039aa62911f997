//! The crate `fabricctl`, completed with `function test` and the daemon's man pages.

mod replay;

use std::io::Write;
use std::path::Path;

use clap::CommandFactory as _;
use fabricctl::args::{Cli, Command, FunctionCommand, PackageCommand};
pub use fabricctl::*;

/// Runs the command. Results go to `out`, warnings to `err`.
pub async fn run(cli: Cli, out: &mut impl Write, err: &mut impl Write) -> Result<(), Problem> {
    match &cli.command {
        Command::Function(FunctionCommand::Package(PackageCommand::Test { file, pcap, config })) => {
            extend::show(out, cli.output, &replay::run(file, pcap, config)?, replay::table)
        }
        Command::Man { directory } => man(directory),
        _ => fabricctl::run(cli, out, err).await,
    }
}

fn man(directory: &Path) -> Result<(), Problem> {
    extend::man(directory, Some(crate::config::args::Cli::command()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_programs_have_man_pages() {
        let dir = tempfile::tempdir().expect("a directory");
        man(dir.path()).expect("written");
        for name in [
            "fabric-node.8",
            "fabric-node-init.8",
            "fabricctl.1",
            "fabricctl-endpoint-attach.1",
            "fabricctl-user-create.1",
        ] {
            let text = std::fs::read_to_string(dir.path().join(name)).expect(name);
            assert!(text.contains(".SH NAME") && text.contains("SYNOPSIS"), "{name}");
            let title = text.lines().find(|line| line.starts_with(".TH")).expect("a title");
            assert!(title.contains(env!("CARGO_PKG_VERSION")), "{title}");
        }
        for name in ["fabricctl.1", "fabricctl-status.1", "fabricctl-endpoint-attach.1"] {
            let text = std::fs::read_to_string(dir.path().join(name)).expect(name);
            assert!(text.contains("\\-\\-api"), "{name} lists the global options");
        }
    }
}
