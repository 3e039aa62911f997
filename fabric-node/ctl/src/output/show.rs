//! Writes a response as a table, JSON or YAML, in which no character can control a terminal.

use std::io::{self, Write};

use overlay::text::{escape, escape_with};
use serde::Serialize;
use serde_norway::Value;

use crate::args::Output;
use crate::error::Problem;

/// Writes `value` in the output format; `table` produces the human-readable form.
pub fn show<T: Serialize>(
    out: &mut impl Write,
    output: Output,
    value: &T,
    table: impl FnOnce(&T) -> String,
) -> Result<(), Problem> {
    let text = match output {
        Output::Table | Output::Wide | Output::Name => with_end(escape(&table(value))),
        Output::Json => json(value)?,
        Output::Yaml => yaml(value)?,
    };
    out.write_all(text.as_bytes())?;
    out.flush()?;
    Ok(())
}

/// Writes objects as a stream of YAML documents, which `apply` can read.
pub(crate) fn documents<T: Serialize>(out: &mut impl Write, values: &[T]) -> Result<(), Problem> {
    for value in values {
        write!(out, "---\n{}", yaml(value)?)?;
    }
    out.flush()?;
    Ok(())
}

pub(crate) fn json(value: &impl Serialize) -> io::Result<String> {
    Ok(escape(&serde_json::to_string_pretty(value)?) + "\n")
}

/// The emitter escapes control characters, but not bidirectional ones. Those are replaced by a marker that starts with
/// NUL, which makes the emitter use double quotes, and the emitted marker then becomes an escape sequence.
pub(crate) fn yaml(value: &impl Serialize) -> io::Result<String> {
    let (marker, mut value) = (
        rand::random::<u64>(),
        serde_norway::to_value(value).map_err(io::Error::other)?,
    );
    mark(&mut value, &format!("\0{marker}"));
    let text = serde_norway::to_string(&value).map_err(io::Error::other)?;
    Ok(text.replace(&format!("\\0{marker}"), "\\u"))
}

fn mark(value: &mut Value, marker: &str) {
    match value {
        Value::String(text) => *text = escape_with(text, marker),
        Value::Sequence(items) => items.iter_mut().for_each(|item| mark(item, marker)),
        Value::Mapping(fields) => {
            for (mut key, mut value) in std::mem::take(fields) {
                mark(&mut key, marker);
                mark(&mut value, marker);
                fields.insert(key, value);
            }
        }
        Value::Tagged(tagged) => mark(&mut tagged.value, marker),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn with_end(mut text: String) -> String {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text
}
