//! Generates completions and man pages.

use std::io::Write;
use std::path::Path;

use clap::{Command, CommandFactory};

use crate::args::Cli;
use crate::error::Problem;

/// Writes the shell completion script of `fabricctl`.
pub(crate) fn completions(shell: clap_complete::Shell, out: &mut impl Write) -> Result<(), Problem> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "fabricctl", &mut script);
    Ok(out.write_all(&script)?)
}

/// Writes a man page for each command of `fabricctl`, and of the daemon if it is given.
pub fn man(directory: &Path, daemon: Option<Command>) -> Result<(), Problem> {
    let wrong = |error: std::io::Error| Problem::File {
        path: directory.to_owned(),
        message: error.to_string(),
    };
    std::fs::create_dir_all(directory).map_err(wrong)?;
    let daemon = daemon.map(|command| (command, "8"));
    for (command, section) in daemon.into_iter().chain([(Cli::command(), "1")]) {
        // `build` propagates the full name, the version and the global options to each subcommand.
        let mut command = command.disable_help_subcommand(true);
        command.build();
        let name = command.get_name().to_owned();
        page(directory, section, command, &name).map_err(wrong)?;
    }
    Ok(())
}

fn page(directory: &Path, section: &str, command: Command, name: &str) -> std::io::Result<()> {
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        page(directory, section, sub.clone(), &format!("{name}-{}", sub.get_name()))?;
    }
    let mut text = Vec::new();
    let source = format!("fabric {}", env!("CARGO_PKG_VERSION"));
    let page = clap_mangen::Man::new(command)
        .title(name)
        .section(section)
        .source(source);
    page.render(&mut text)?;
    std::fs::write(directory.join(format!("{name}.{section}")), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_include_subcommands() {
        let mut out = Vec::new();
        completions(clap_complete::Shell::Bash, &mut out).expect("written");
        assert!(String::from_utf8_lossy(&out).contains("describe"));
    }
}
