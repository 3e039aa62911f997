//! Builds trees from the events of `granit-parser`, the parser of `serde-saphyr`. That crate's own deserializer needs
//! the type before it reads a document, and `kind` may come last.

use std::collections::HashMap;

use granit_parser::{Event, Parser, ScalarStyle, ScanError, StrInput};

use super::error::Failure;
use super::tree::{DEPTH_MAX, NODES_MAX, Node};
use super::{Cause, Reader};

struct Builder<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    nodes: usize,
}

/// Reads all YAML documents. Each item of a top-level list counts as a document.
pub(super) fn read(text: &str, reader: &mut Reader) -> Result<(), Failure> {
    let mut builder = Builder {
        text,
        parser: Parser::new_from_str(text),
        anchors: HashMap::new(),
        nodes: 0,
    };
    let mut in_list = false;
    while !reader.is_full() {
        match builder.next()? {
            (Event::StreamEnd { .. }, _) => break,
            (Event::StreamStart { .. } | Event::DocumentStart { .. }, _) => {}
            (Event::DocumentEnd { .. }, _) => (builder.anchors, builder.nodes) = (HashMap::new(), 0),
            (Event::SequenceStart { .. }, _) if !in_list => in_list = true,
            (Event::SequenceEnd { .. }, _) => in_list = false,
            event => {
                let (anchors, nodes) = (builder.anchors.len(), builder.nodes);
                builder
                    .node(event, 0)?
                    .map_or(Ok(()), |node| reader.add_document(&node))?;
                if builder.anchors.len() == anchors {
                    builder.nodes = nodes;
                }
            }
        }
    }
    Ok(())
}

impl<'a> Builder<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), Failure> {
        match self
            .parser
            .find(|it| !matches!(it, Ok((Event::Comment { .. } | Event::Anchor { .. }, _))))
        {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err(syntax(self.text, &error)),
            None => Err(Failure::new(
                Cause::Syntax("unexpected end".into()),
                self.text.lines().count(),
            )),
        }
    }

    fn child(&mut self, depth: usize) -> Result<Option<Node>, Failure> {
        self.next().and_then(|event| self.node(event, depth + 1))
    }

    /// Builds the node that starts with this event. Returns `None` at the end of a collection.
    fn node(&mut self, (event, line): (Event<'a>, usize), depth: usize) -> Result<Option<Node>, Failure> {
        self.count(1, line)?;
        let (node, anchor) = match event {
            _ if depth > DEPTH_MAX => return Err(Failure::new(Cause::TooDeep, line)),
            Event::Scalar {
                value,
                anchor_id,
                tag: Some(tag),
                ..
            } if tag.suffix() == "binary" => (binary(&value, line)?, anchor_id),
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => (
                Node::scalar(
                    &value,
                    matches!(style, ScalarStyle::Plain { .. }) && tag.is_none_or(|it| it.suffix() != "str"),
                    line,
                ),
                anchor_id,
            ),
            Event::SequenceStart { anchor_id, .. } => (
                Node::list(
                    std::iter::from_fn(|| self.child(depth).transpose()).collect::<Result<_, _>>()?,
                    line,
                )?,
                anchor_id,
            ),
            Event::MappingStart { anchor_id, .. } => (self.map(line, depth)?, anchor_id),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
            Event::Alias { anchor_id, .. } if self.anchors.contains_key(&anchor_id) => {
                (self.anchors[&anchor_id].clone(), 0)
            }
            _ => {
                return Err(Failure::new(
                    Cause::Syntax("an alias needs a complete, earlier anchor in the same document".into()),
                    line,
                ));
            }
        };
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn map(&mut self, line: usize, depth: usize) -> Result<Node, Failure> {
        let (mut entries, mut merged, mut merges) = (Vec::new(), Vec::new(), false);
        while let Some(key) = self.child(depth)?
            && let Some(value) = self.child(depth)?
        {
            if !key.is("<<") {
                entries.push((key, value));
                continue;
            }
            if std::mem::replace(&mut merges, true) {
                return Err(Failure::new(Cause::Duplicate("<<".into()), key.line));
            }
            for source in value.items() {
                let source = source
                    .entries()
                    .ok_or_else(|| Failure::new(Cause::Syntax("`<<` merges mappings only".into()), key.line))?;
                self.count(source.len() + 1, line)?;
                merged.extend_from_slice(source);
            }
        }
        Node::map(entries, merged, line)
    }

    fn count(&mut self, nodes: usize, line: usize) -> Result<(), Failure> {
        self.nodes += nodes;
        if self.nodes > NODES_MAX {
            Err(Failure::new(Cause::DocumentTooLarge, line))
        } else {
            Ok(())
        }
    }
}

/// Decodes a `!!binary` scalar.
fn binary(base64: &str, line: usize) -> Result<Node, Failure> {
    let bytes = data_encoding::BASE64.decode(base64.replace(char::is_whitespace, "").as_bytes());
    let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let invalid = || {
        Failure::new(
            Cause::Syntax("a !!binary value must be the Base64 of uncompressed UTF-8 text".into()),
            line,
        )
    };
    Ok(Node::scalar(&text.ok_or_else(invalid)?, false, line))
}

fn syntax(text: &str, error: &ScanError) -> Failure {
    let (line, message) = (error.marker().line(), error.info());
    let mut indentation = text
        .lines()
        .nth(line.saturating_sub(1))
        .unwrap_or_default()
        .chars()
        .take_while(|c| c.is_whitespace());
    let cause = match message {
        _ if message.contains("recursion") || message.contains("nesting") => Cause::TooDeep,
        _ if message.contains("unknown anchor") || message.contains("alias") => Cause::Syntax(
            "a value that starts with * is a YAML alias, and no such anchor exists; put a wildcard name in quotes"
                .into(),
        ),
        _ if indentation.any(|c| c == '\t') => {
            Cause::Syntax("this line is indented with a tab; YAML needs spaces".into())
        }
        _ if message.contains("found a tab") => {
            Cause::Syntax("a tab follows this line's value, or indents the next line; YAML needs spaces".into())
        }
        _ => Cause::Syntax(message),
    };
    Failure::new(cause, line)
}
