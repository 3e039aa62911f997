//! Writes a response as a table, JSON or YAML.

use std::io::{self, Write};

use serde::Serialize;

use crate::ctl::args::Output;
use crate::ctl::error::Problem;

/// Writes `value` in the output format; `table` produces the human-readable form.
pub(crate) fn show<T: Serialize>(
    out: &mut impl Write,
    output: Output,
    value: &T,
    table: impl FnOnce(&T) -> String,
) -> Result<(), Problem> {
    match output {
        Output::Table | Output::Wide | Output::Name => write!(out, "{}", with_end(table(value)))?,
        Output::Json => writeln!(
            out,
            "{}",
            serde_json::to_string_pretty(value).map_err(io::Error::other)?
        )?,
        Output::Yaml => write!(out, "{}", serde_norway::to_string(value).map_err(io::Error::other)?)?,
    }
    out.flush()?;
    Ok(())
}

/// Writes objects as a stream of YAML documents, which `apply` can read.
pub(crate) fn documents<T: Serialize>(out: &mut impl Write, values: &[T]) -> Result<(), Problem> {
    for value in values {
        write!(
            out,
            "---\n{}",
            serde_norway::to_string(value).map_err(io::Error::other)?
        )?;
    }
    out.flush()?;
    Ok(())
}

fn with_end(mut text: String) -> String {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text
}
