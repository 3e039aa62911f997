//! `DOMAIN/NAME` wherever a command takes `NAME --domain DOMAIN`.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Error, Parser as _};

use super::Cli;

impl Cli {
    /// Parses a command line, splitting each NAME that is refused for its slash.
    pub fn parse_qualified(mut arguments: Vec<OsString>) -> Result<Self, Error> {
        Self::try_parse_from(&arguments).or_else(|error| match split(&error, &mut arguments) {
            Some(()) => Self::parse_qualified(arguments),
            None => Err(error),
        })
    }
}

fn split(error: &Error, arguments: &mut Vec<OsString>) -> Option<()> {
    let (argument, value) = (
        error.get(ContextKind::InvalidArg)?.to_string(),
        error.get(ContextKind::InvalidValue)?.to_string(),
    );
    let is_name =
        error.kind() == ErrorKind::ValueValidation && argument.trim_matches(['<', '>', '[', ']', '.']) == "NAME";
    let (domain, name) = value.split_once('/').filter(|_| is_name)?;
    *arguments.iter_mut().find(|it| **it == *value)? = name.into();
    if !arguments
        .windows(2)
        .any(|it| (it[0] == "-d" || it[0] == "--domain") && it[1] == domain)
    {
        arguments.extend(["--domain".into(), domain.into()]);
    }
    Some(())
}
