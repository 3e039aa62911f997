//! Reports usage errors.
//!
//! A missing subcommand prints the help instead of an error. Clap does so itself only if no option is set, whether by a
//! flag or an environment variable.

use std::io::Write;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use fabric_client::exit::Exit;

use super::Cli;
pub use crate::compat::ctl_args_usage::*;

/// Prints the error or the help, and exits.
pub fn exit_with_usage(error: &clap::Error) -> ! {
    let Some(help) = help(error) else { error.exit() };
    // If standard error is closed, there is nowhere to report that.
    let _closed = std::io::stderr().write_all(help.as_bytes());
    std::process::exit(Exit::Usage.code().into())
}

/// If the error is a missing subcommand, the help of its parent command.
fn help(error: &clap::Error) -> Option<String> {
    let (ErrorKind::MissingSubcommand, Some(ContextValue::String(path))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return None;
    };
    let mut command = Cli::command();
    command.build();
    let mut found = &mut command;
    for name in path.split_whitespace().skip(1) {
        found = found.find_subcommand_mut(name)?;
    }
    Some(found.render_help().to_string())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn help_for(line: &str) -> Option<String> {
        help(&Cli::try_parse_from(line.split_whitespace()).expect_err(line))
    }

    #[test]
    fn missing_subcommand_prints_help() {
        let all = help_for("fabricctl -o json").expect("help");
        assert!(all.contains("completions") && all.contains("Exit codes"), "{all}");
        assert!(!all.lines().any(|line| line.trim_start().starts_with("man ")), "{all}");
        let tokens = help_for("fabricctl -o json token").or_else(|| help_for("fabricctl token -o json"));
        assert!(tokens.expect("help").contains("fabricctl token"));
        assert_eq!(help_for("fabricctl frobnicate"), None);
    }
}
