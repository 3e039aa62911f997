//! Builds trees from JSON: one document, several in a row, or an array of them.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::error::Failure;
use super::tree::{DEPTH_MAX, NODES_MAX, Node};
use super::{Cause, Reader};

/// Whether to parse the text as JSON instead of YAML. Only the first value must be valid, so that an error in a later
/// line of JSON Lines input is reported as a JSON error.
pub(super) fn is_json(text: &str) -> bool {
    let mut values = Deserializer::from_str(text).into_iter::<&RawValue>();
    text.trim_start().starts_with(['[', '{']) && values.next().is_some_and(|it| it.is_ok()) && {
        let rest = text[values.byte_offset()..].trim_start();
        rest.is_empty() || rest.starts_with(['[', '{'])
    }
}

pub(super) fn read(text: &str, reader: &mut Reader) -> Result<(), Failure> {
    let mut builder = Builder {
        rest: text,
        line: 1,
        nodes: 0,
    };
    for value in Deserializer::from_str(text).into_iter::<&RawValue>() {
        let value = value.map_err(|error| syntax(&error, error.line()))?;
        for document in if value.get().starts_with('[') {
            builder.children(value)?
        } else {
            vec![value]
        } {
            builder.nodes = 0;
            reader.add_document(&builder.node(document, 0)?)?;
            if reader.is_full() {
                return Ok(());
            }
        }
    }
    Ok(())
}

struct Builder<'a> {
    /// The remaining input, from the start of the last visited node. `line` is that node's line number.
    rest: &'a str,
    line: usize,
    nodes: usize,
}

impl<'a> Builder<'a> {
    fn node(&mut self, value: &'a RawValue, depth: usize) -> Result<Node, Failure> {
        let text = value.get();
        let (passed, rest) = self.rest.split_at(text.as_ptr().addr() - self.rest.as_ptr().addr());
        let line = self.line + passed.matches('\n').count();
        (self.rest, self.line, self.nodes) = (rest, line, self.nodes + 1);
        if depth > DEPTH_MAX || self.nodes > NODES_MAX {
            return Err(Failure::new(
                if depth > DEPTH_MAX {
                    Cause::TooDeep
                } else {
                    Cause::DocumentTooLarge
                },
                line,
            ));
        }
        let mut children = || {
            self.children(value)?
                .into_iter()
                .map(|it| self.node(it, depth + 1))
                .collect::<Result<Vec<_>, _>>()
        };
        match text.bytes().next() {
            Some(b'[') => Node::list(children()?, line),
            Some(b'{') => Node::map(
                children()?.as_chunks::<2>().0.iter().cloned().map(Into::into).collect(),
                Vec::new(),
                line,
            ),
            Some(b'"') => serde_json::from_str(text)
                .map(|it: String| Node::scalar(&it, false, line))
                .map_err(|error| syntax(&error, line)),
            _ => Ok(Node::scalar(if text == "null" { "" } else { text }, true, line)),
        }
    }

    fn children(&self, value: &'a RawValue) -> Result<Vec<&'a RawValue>, Failure> {
        Deserializer::from_str(value.get())
            .deserialize_any(Children(Vec::new()))
            .map_err(|error| syntax(&error, self.line))
    }
}

fn syntax(error: &serde_json::Error, line: usize) -> Failure {
    Failure::new(Cause::Syntax(error.to_string()), line)
}

/// The items of an array, or the keys and values of an object, with any duplicates.
struct Children<'a>(Vec<&'a RawValue>);

impl<'a> Visitor<'a> for Children<'a> {
    type Value = Vec<&'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<Self::Value, A::Error> {
        while self.0.len() <= NODES_MAX {
            let Some(item) = items.next_element()? else {
                return Ok(self.0);
            };
            self.0.push(item);
        }
        Err(A::Error::custom(Cause::DocumentTooLarge))
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while self.0.len() <= NODES_MAX {
            let Some((key, value)) = entries.next_entry::<&RawValue, _>()? else {
                return Ok(self.0);
            };
            self.0.extend([key, value]);
        }
        Err(A::Error::custom(Cause::DocumentTooLarge))
    }
}
