//! Exit codes (65 to 77 as in BSD's `sysexits.h`).

use std::process::ExitCode;

/// The exit status of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Done,
    /// The request was valid but refused.
    Refused,
    /// The command line or the configuration is wrong.
    Usage,
    /// A manifest is invalid; nothing was applied.
    InvalidManifest,
    /// No daemon answers.
    NoDaemon,
    /// A temporary failure.
    TryAgain,
    /// Permission denied.
    Permission,
}

impl Exit {
    /// The numeric exit code.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Refused => 1,
            Self::Usage => 2,
            Self::InvalidManifest => 65,
            Self::NoDaemon => 69,
            Self::TryAgain => 75,
            Self::Permission => 77,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// The part of the help texts that lists the codes.
pub const HELP: &str = "Exit codes:
  0 success, 1 refused, 2 invalid usage or configuration, 65 invalid manifest,
  69 no daemon, 75 try again later, 77 permission denied";
