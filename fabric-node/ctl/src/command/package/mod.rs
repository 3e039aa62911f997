//! The `function` commands for developing functions, which need no daemon.

mod project;
mod signing;

use std::fmt::Display;
use std::fs::File;
use std::io::{Read as _, Write};
use std::path::Path;

use fabric_client::types::error::ApiError;
use overlay::function::{PACKAGE_MAX, Package};
use serde_json::json;

use crate::args::{Output, PackageCommand};
use crate::error::Problem;
use crate::output::show::show;

pub(super) fn run(command: PackageCommand, output: Output, out: &mut impl Write) -> Result<(), Problem> {
    let (key, value, prefix) = match command {
        PackageCommand::Test { .. } => {
            let advice = "this build cannot load eBPF code: use the fabricctl that is installed with fabric-node";
            return Err(ApiError::refused(advice).into());
        }
        PackageCommand::New { name, lang } => (
            "directory",
            project::create(name.as_str(), lang).map(|()| name.to_string())?,
            "created ",
        ),
        PackageCommand::Build { dir } => ("package", project::build(&dir)?.display().to_string(), "built "),
        PackageCommand::Keygen { keyfile } => ("signer", signing::keygen(&keyfile)?.to_string(), ""),
        PackageCommand::Sign { file, key } => ("signer", signing::sign(&file, &key)?.to_string(), "signed by "),
    };
    show(out, output, &json!({key: value}), |_| format!("{prefix}{value}"))
}

/// Reads a package file, or enough of it to tell that it is too large.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(PACKAGE_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(unusable(path))?;
    Ok(bytes)
}

/// Reads and parses a package file.
pub fn open(path: &Path) -> Result<Package, Problem> {
    Package::parse(&read(path)?).map_err(refused(path))
}

/// Reports a file that cannot be read or written.
pub fn unusable<E: Display>(path: &Path) -> impl Fn(E) -> Problem {
    |error| Problem::File {
        path: path.to_owned(),
        message: error.to_string(),
    }
}

/// Reports a file's invalid content.
pub fn refused<E: Display>(path: &Path) -> impl Fn(E) -> Problem {
    |error| ApiError::refused(format!("{}: {error}", path.display())).into()
}
