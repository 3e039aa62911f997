//! `fabric-node`: the commands of the daemon, and the running node.

mod check;
mod credentials;
mod host;
mod logs;
mod node;
mod notify;
mod renumber;
mod run;
mod setup;
mod start;

use std::io::{self, BufRead, Read, Write};

use clap::CommandFactory as _;
use fabric_client::exit::Exit;
use membership::token::{Token, TokenTextError};

use crate::config::args::{Cli, Command, Settings};
use crate::config::resolve::ResolveError;
use crate::config::{COMMENTED_DEFAULT, Config, ConfigError, DiscoveryError, Etcd, SavedFlags};

/// Maximum number of bytes read from standard input for a token.
const TOKEN_MAX: u64 = 64 * 1024;

/// Why a command of `fabric-node` failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The exit status.
    pub exit: Exit,
    message: String,
}

/// Runs the command, writing its output to `out`.
pub async fn main(cli: Cli, out: &mut impl Write) -> Result<(), Failure> {
    match cli.command {
        Command::Config => Ok(out.write_all(COMMENTED_DEFAULT.as_bytes())?),
        Command::Check { output, settings } => check::check(settings, output, out).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "fabric-node", &mut script);
            Ok(out.write_all(&script)?)
        }
        Command::Init {
            cluster_name,
            restore,
            settings,
        } => setup::init(&load_config(settings)?, cluster_name, restore.as_deref(), out).await,
        Command::Join { token, settings } => setup::join(&load_config(settings)?, &read_token(token)?, out).await,
        Command::Prepare { settings } => setup::prepare(&load_config(settings)?.config),
        Command::Purge { former, settings } => setup::purge(&load_config(settings)?.config, former, out).await,
        Command::Leave { settings } => setup::leave(&load_config(settings)?.config, out).await,
        Command::Reset { yes, settings } => setup::reset(&load_config(settings)?.config, yes, out).await,
        Command::Run { settings } => run::run(load_config(settings)?.config).await,
    }
}

/// The settings of a command.
struct LoadedConfig {
    /// The effective configuration: flags override the file, which overrides the saved flags.
    config: Config,
    /// The configuration without this command's flags, as a later `run` would load it.
    without_flags: Config,
    /// The flags to save for a later `run`.
    flags: SavedFlags,
}

/// Loads the configuration and starts logging.
fn load_config(settings: Settings) -> Result<LoadedConfig, Failure> {
    let later = Config::load(settings.config.as_deref(), settings.data.as_deref())?;
    let flags = settings.to_saved();
    let config = settings.apply_to(later.clone());
    logs::start(&config.log).map_err(|error| Failure::new(Exit::Usage, error))?;
    Ok(LoadedConfig {
        config,
        without_flags: later,
        flags,
    })
}

/// Returns the token, reading it from standard input if it is `-`. Arguments are visible to all users of the host.
fn read_token(token: String) -> Result<String, Failure> {
    if token != "-" {
        return Ok(token);
    }
    // A wrapped token spans several lines. Stop once it is complete, because the writer may keep the pipe open.
    let (mut input, mut bytes) = (io::stdin().lock().take(TOKEN_MAX), Vec::new());
    loop {
        let read = input
            .read_until(b'\n', &mut bytes)
            .map_err(|error| Failure::new(Exit::Usage, format!("standard input: {error}")))?;
        let text = overlay::text::decode(bytes.clone()).unwrap_or_default();
        if read == 0
            || !text.trim().is_empty() && (read == 1 || !matches!(text.parse::<Token>(), Err(TokenTextError::Damaged)))
        {
            return Ok(text.trim().to_owned());
        }
    }
}

impl Failure {
    /// The text for standard error; empty after a broken pipe on standard output.
    #[must_use]
    pub fn text(&self) -> String {
        match self.exit {
            Exit::Done => String::new(),
            _ => format!("fabric-node: {self}\n"),
        }
    }

    fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
        }
    }

    /// A failure with `message`, whose exit status depends on the I/O error.
    fn io(cause: &io::Error, message: String) -> Self {
        match cause.kind() {
            io::ErrorKind::PermissionDenied => Self::denied(message),
            _ => Self::new(Exit::Refused, message),
        }
    }

    /// A permission failure. It suggests running as root, unless the user already is root.
    fn denied(message: String) -> Self {
        let hint = if is_root() { "" } else { ": run it as root" };
        Self::new(Exit::Permission, message + hint)
    }

    fn datapath(error: datapath::Error) -> Self {
        match is_root() {
            true => Self::new(Exit::Refused, error_chain(&error)),
            false => Self::denied(error_chain(&error)),
        }
    }
}

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Formats an error with its chain of causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        match &error {
            ConfigError::Read { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                Self::denied(error.to_string())
            }
            ConfigError::Read { .. }
            | ConfigError::Unknown { .. }
            | ConfigError::Invalid { .. }
            | ConfigError::Version { .. } => Self::new(Exit::Usage, error.to_string()),
        }
    }
}

impl From<ResolveError> for Failure {
    fn from(error: ResolveError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}

/// Validates `[store]`. Returns `None` if no server is configured.
fn etcd_store(config: &Config) -> Result<Option<Etcd>, Failure> {
    let to_failure =
        |error: DiscoveryError| Failure::new(Exit::Usage, error.to_string().replace("discovery.", "store."));
    config.store.etcd().map_err(to_failure)
}

impl From<DiscoveryError> for Failure {
    fn from(error: DiscoveryError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let exit = match error.kind() {
            io::ErrorKind::BrokenPipe => Exit::Done,
            _ => Exit::Refused,
        };
        Self::new(exit, format!("standard output: {error}"))
    }
}
