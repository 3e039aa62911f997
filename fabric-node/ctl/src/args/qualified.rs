//! Accepts `DOMAIN/NAME` in place of `NAME --domain DOMAIN`, and `KIND/NAME` in place of `KIND NAME`. An address in
//! place of a name lists the objects that have it.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Error, Parser as _};

use super::Cli;

impl Cli {
    /// Parses a command line. If a KIND or NAME is rejected because it contains a slash, splits it and tries again.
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
    if value == "node" && argument.contains("KIND") {
        let verb = arguments.windows(2).position(|pair| pair == ["describe", "node"])?;
        arguments.swap(verb, verb + 1);
        return Some(());
    }
    if argument.contains("NAME") && super::objects::address(&value).is_ok() {
        *arguments
            .iter_mut()
            .find(|verb| *verb == "get" || *verb == "describe")? = "get".into();
        *arguments.iter_mut().find(|name| **name == *value)? = format!("--address={value}").into();
        return Some(());
    }
    let (prefix, name) = value
        .split_once('/')
        .filter(|_| error.kind() == ErrorKind::ValueValidation)?;
    match argument.trim_matches(['<', '>', '[', ']', '.']) {
        "NAME" => split_domain(&value, prefix, name, arguments),
        "KIND" => split_kind(&value, prefix, arguments),
        _ => None,
    }
}

/// Turns `KIND/a KIND/b` into `KIND a b`.
fn split_kind(value: &str, kind: &str, arguments: &mut Vec<OsString>) -> Option<()> {
    let position = arguments.iter().position(|it| it == value)?;
    for argument in &mut arguments[position..] {
        if let Some(name) = argument
            .to_str()
            .and_then(|it| it.strip_prefix(kind)?.strip_prefix('/'))
        {
            *argument = name.into();
        }
    }
    arguments.insert(position, kind.into());
    Some(())
}

fn split_domain(value: &str, domain: &str, name: &str, arguments: &mut Vec<OsString>) -> Option<()> {
    *arguments.iter_mut().find(|it| **it == *value)? = name.into();
    if !arguments
        .windows(2)
        .any(|it| (it[0] == "-d" || it[0] == "--domain") && it[1] == domain)
    {
        arguments.extend(["--domain".into(), domain.into()]);
    }
    Some(())
}
