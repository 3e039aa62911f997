//! Manifest errors and their source locations.

use std::fmt;
use std::sync::Arc;

use super::{DOCUMENTS_MAX, TEXT_MAX};
pub use crate::compat::manifest_error::*;
use crate::object::Kind;
use crate::object::kind::UnknownKind;
use crate::types::suggest;
use crate::types::text::excerpt;

/// A location in a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The file name, or a label for another source.
    pub file: Arc<str>,
    /// The document number, starting at 1.
    pub document: Option<usize>,
    /// The line number in the file, starting at 1.
    pub line: Option<usize>,
}

impl Location {
    /// The file as a whole.
    #[must_use]
    pub fn file(file: &Arc<str>) -> Self {
        Self {
            file: Arc::clone(file),
            document: None,
            line: None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if let Some(document) = self.document {
            write!(f, ": document {document}")?;
        }
        match (self.document, self.line) {
            (Some(_), Some(line)) => write!(f, ", line {line}"),
            (None, Some(line)) => write!(f, ": line {line}"),
            (_, None) => Ok(()),
        }
    }
}

/// An error in a manifest, displayed as `FILE: document N, line L: PATH: cause`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestError {
    pub place: Location,
    /// The field path, such as `spec.subnets[0]`; empty for the whole document.
    pub path: String,
    pub cause: Cause,
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place, path, cause } = self;
        if path.is_empty() {
            write!(f, "{place}: {cause}")
        } else {
            write!(f, "{place}: {path}: {cause}")
        }
    }
}

impl std::error::Error for ManifestError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.cause)
    }
}

/// The cause of a manifest error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The manifest exceeds the size limit.
    #[error("{0} bytes exceed the limit of {TEXT_MAX}; split the file")]
    TooLarge(usize),
    /// The manifest exceeds the document limit.
    #[error("more than {DOCUMENTS_MAX} documents; split the file")]
    TooMany,
    /// Lists or mappings exceed the nesting limit.
    #[error("nested too deeply")]
    TooDeep,
    /// Invalid YAML or JSON.
    #[error("{0}")]
    Syntax(String),
    /// A field that the schema does not have.
    #[error("there is no field `{given}`; {}", unknown_field_hint(given, nearest.as_deref(), known))]
    UnknownField {
        given: String,
        /// The most similar known field, if any is close.
        nearest: Option<String>,
        /// All fields that are valid at this position.
        known: Vec<String>,
    },
    #[error(transparent)]
    UnknownKind(#[from] UnknownKind),
    /// A required field is missing.
    #[error("missing field `{0}`")]
    Missing(&'static str),
    /// A Domain's `domain` differs from its `name`.
    #[error("a Domain is its own domain: leave the field out or write {0:?}")]
    DomainOfDomain(String),
    /// An invalid value, with the reason.
    #[error("{0}")]
    Value(String),
    /// A kind name in non-canonical spelling. `parse` ignores case and never returns this.
    #[error("write the kind as {0}")]
    KindSpelling(Kind),
    /// A key that one mapping has twice.
    #[error("duplicate field `{}`; {}", excerpt(.0), duplicate_hint(.0))]
    Duplicate(String),
    /// Too many values, counting each use of an alias.
    #[error("the document is too large, counting each use of an alias")]
    DocumentTooLarge,
}

fn unknown_field_hint(given: &str, nearest: Option<&str>, known: &[String]) -> String {
    match nearest {
        _ if given.starts_with(|c: char| c.is_ascii_digit()) => {
            "within { }, put a list in brackets, such as [80, 443]".into()
        }
        Some(name) => format!("did you mean `{name}`?"),
        None if known.is_empty() => "it takes no fields; write {}".into(),
        None => format!("the fields there are `{}`", known.join("`, `")),
    }
}

fn duplicate_hint(key: &str) -> &'static str {
    match key {
        "kind" => "put a line with --- between two documents",
        "<<" => "merge several mappings with `<<: [*first, *second]`",
        "name" | "domain" | "spec" | "network" | "action" | "protocol" | "ports" => "give it once",
        _ => "give it once; to select by several values of a label, use matchExpressions with `operator: In`",
    }
}

/// An error within one document. Its path and line are filled in as it propagates.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub(super) struct Failure {
    pub(super) path: String,
    pub(super) line: Option<usize>,
    pub(super) cause: Cause,
}

impl Failure {
    pub(super) fn new(cause: Cause, line: usize) -> Self {
        Self {
            line: Some(line),
            ..cause.into()
        }
    }

    /// Prepends a key or an index to the path.
    pub(super) fn within(self, step: &str, line: usize) -> Self {
        let dot = if self.path.is_empty() || self.path.starts_with('[') {
            ""
        } else {
            "."
        };
        Self {
            path: format!("{}{dot}{}", excerpt(step), self.path),
            line: self.line.or(Some(line)),
            ..self
        }
    }
}

impl From<Cause> for Failure {
    fn from(cause: Cause) -> Self {
        Self {
            path: String::new(),
            line: None,
            cause,
        }
    }
}

impl serde::de::Error for Failure {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Cause::Value(excerpt(&message.to_string())).into()
    }

    fn missing_field(field: &'static str) -> Self {
        Cause::Missing(field).into()
    }

    fn unknown_field(field: &str, known: &'static [&'static str]) -> Self {
        let given = excerpt(field);
        let nearest = suggest::nearest(&given, known.iter().copied()).map(str::to_owned);
        Cause::UnknownField {
            given,
            nearest,
            known: known.iter().map(ToString::to_string).collect(),
        }
        .into()
    }
}
