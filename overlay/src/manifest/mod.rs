//! Parses and writes manifests: YAML or JSON with any number of documents. [`parse`] reads the output of [`to_yaml`]
//! and [`to_json`] back as the same objects.
//!
//! A document has `kind`, `domain` (optional for a Domain), `name` and `spec`. An optional `version` makes the change
//! conditional on the object's current version. `status` is ignored, so that the output of `get` can be applied.

mod document;
pub mod error;
mod json;
mod shorthand;
mod switches;
mod tree;
mod typed;
mod yaml;

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use serde::de::DeserializeOwned;

use self::error::Failure;
use self::tree::Node;
use self::typed::Typed;
use crate::object::Object;

pub use crate::compat::manifest::*;
pub use error::{Cause, Location, ManifestError};

/// Maximum size of a manifest, in bytes.
pub const TEXT_MAX: usize = 48 * 1024 * 1024;
/// Maximum number of documents in a manifest.
pub const DOCUMENTS_MAX: usize = 200_000;
/// Parsing stops after this many errors.
pub const ERRORS_MAX: usize = 100;
/// Maximum size of a document in bytes, with aliases expanded and without its status.
const EXPANDED_MAX: usize = 512 * 1024;

/// A parsed object with its source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// Where the document begins.
    pub place: Location,
    pub object: Object,
    /// The version that the object is expected to have. The caller enforces it.
    pub version: Option<String>,
    /// The addresses that were written with a prefix length, which the object does not keep.
    pub prefix_lengths: Vec<IpNet>,
}

/// Parses all documents, or returns the error of each invalid one. `file` names the source in errors.
pub fn parse(file: &str, text: &str) -> Result<Vec<Document>, Vec<ManifestError>> {
    let mut reader = Reader::read(file, text, BTreeMap::new());
    if reader.errors.is_empty() {
        return Ok(reader.documents);
    }
    if let Some(line) = text
        .lines()
        .position(|it| it.trim_start_matches([' ', '-']).starts_with('\u{a0}') || it.contains(":\u{a0}"))
    {
        let cause = Cause::Syntax("this line has a no-break space (U+00A0); replace it with an ordinary space".into());
        reader.errors.insert(
            0,
            ManifestError {
                place: Location {
                    line: Some(line + 1),
                    ..Location::file(&reader.file)
                },
                path: String::new(),
                cause,
            },
        );
    }
    Err(reader.errors)
}

/// Parses a single document into any type, accepting the same shorthands as manifests.
pub fn parse_as<T: DeserializeOwned>(file: &str, text: &str) -> Result<T, Box<ManifestError>> {
    let mut reader = Reader::read(file, text, [(1, None)].into());
    if let Some(error) = reader.errors.pop() {
        return Err(error.into());
    }
    let node = reader
        .trees
        .remove(&1)
        .flatten()
        .unwrap_or_else(|| Node::scalar("", true, 1));
    let parsed = T::deserialize(Typed::new(&node, "")).map_err(|Failure { path, line, cause }| ManifestError {
        place: Location {
            line,
            ..Location::file(&reader.file)
        },
        path,
        cause,
    });
    Ok(parsed?)
}

/// Finds the lines of fields, each given by its document's number and a path such as `spec.steps[0]`. Where a field is
/// missing, the result is the line of its closest parent.
#[must_use]
pub fn locate(text: &str, fields: &[(usize, &str)]) -> Vec<Option<usize>> {
    let trees = Reader::read("", text, fields.iter().map(|(number, _)| (*number, None)).collect()).trees;
    fields
        .iter()
        .map(|(number, path)| Some(trees.get(number)?.as_ref()?.line_of(path)))
        .collect()
}

/// Writes objects as YAML, one document each.
#[must_use]
pub fn to_yaml<'a>(objects: impl IntoIterator<Item = &'a Object>) -> String {
    let documents = objects.into_iter().map(|object| {
        // The keys of an object are strings and its values plain; such a tree always has a YAML form.
        serde_norway::to_string(object).expect("strings, numbers, lists and maps of them have a YAML form")
    });
    documents.collect::<Vec<String>>().join("---\n")
}

/// Writes objects as a JSON array.
#[must_use]
pub fn to_json<'a>(objects: impl IntoIterator<Item = &'a Object>) -> String {
    let objects: Vec<&Object> = objects.into_iter().collect();
    // The keys of an object are strings and its values plain; such a tree always has a JSON form.
    serde_json::to_string_pretty(&objects).expect("strings, numbers, lists and maps of them have a JSON form")
}

/// Collects the parsed documents and errors.
struct Reader {
    file: Arc<str>,
    documents: Vec<Document>,
    errors: Vec<ManifestError>,
    /// The number of the current document.
    number: usize,
    /// Bytes of all documents so far.
    expanded: usize,
    /// If not empty, no objects are read; only the trees of the documents with these numbers are kept.
    trees: BTreeMap<usize, Option<Node>>,
}

impl Reader {
    fn read(file: &str, text: &str, trees: BTreeMap<usize, Option<Node>>) -> Self {
        // Concatenated files have a byte order mark each.
        let text = text.trim_start_matches('\u{feff}');
        let joined = text.contains("\n\u{feff}").then(|| text.replace("\n\u{feff}", "\n"));
        let text = joined.as_deref().unwrap_or(text);
        let mut reader = Self {
            file: file.into(),
            number: 1,
            expanded: 0,
            documents: Vec::new(),
            errors: Vec::new(),
            trees,
        };
        let read = match text.len() {
            length if length > TEXT_MAX => Err(Cause::TooLarge(length).into()),
            _ if json::is_json(text) => json::read(text, &mut reader),
            _ => yaml::read(text, &mut reader),
        };
        read.unwrap_or_else(|failure| reader.fail(failure));
        reader
    }

    /// Processes the next document. Invalid objects are collected in `errors`; a returned error aborts parsing.
    fn add_document(&mut self, node: &Node) -> Result<(), Failure> {
        let fields = node
            .entries()
            .unwrap_or_default()
            .iter()
            .filter(|(key, _)| !key.is("status"));
        let size = fields.map(|(_, value)| value.size).fold(0, usize::saturating_add);
        self.expanded = self.expanded.saturating_add(size);
        if size > EXPANDED_MAX || self.expanded > TEXT_MAX {
            return Err(Failure::new(Cause::DocumentTooLarge, node.line));
        }
        if self.number > DOCUMENTS_MAX {
            return Err(Cause::TooMany.into());
        }
        if let Some(tree) = self.trees.get_mut(&self.number) {
            *tree = Some(node.clone());
        }
        match (!node.is_null() && self.trees.is_empty()).then(|| document::object(node)) {
            Some(Ok((object, version))) => self.documents.push(Document {
                place: self.location(Some(node.line)),
                object,
                version,
                prefix_lengths: document::prefix_lengths(node),
            }),
            Some(Err(failure)) => self.fail(Failure {
                line: failure.line.or(Some(node.line)),
                ..failure
            }),
            None => {}
        }
        self.number += 1;
        Ok(())
    }

    fn location(&self, line: Option<usize>) -> Location {
        Location {
            file: Arc::clone(&self.file),
            document: Some(self.number),
            line,
        }
    }

    fn fail(&mut self, Failure { path, line, cause }: Failure) {
        self.errors.push(ManifestError {
            place: self.location(line),
            path,
            cause,
        });
    }

    fn is_full(&self) -> bool {
        self.errors.len() >= ERRORS_MAX
    }
}

#[cfg(test)]
mod tests;
