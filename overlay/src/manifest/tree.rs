//! The syntax tree of one YAML or JSON document. A YAML alias shares the nodes of its anchor. Scalars stay text until
//! they are deserialized into a typed field.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::Cause;
use super::error::Failure;

pub(super) const DEPTH_MAX: usize = 64;
/// Maximum number of nodes in memory at a time.
pub(super) const NODES_MAX: usize = 500_000;

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) value: Value,
    pub(super) line: usize,
    /// Bytes with all aliases expanded.
    pub(super) size: usize,
    depth: usize,
}

#[derive(Debug, Clone)]
pub(super) enum Value {
    /// Unquoted text, which may mean null, a boolean or a number.
    Plain(Rc<str>),
    Quoted(Rc<str>),
    List(Rc<[Node]>),
    Map(Rc<[(Node, Node)]>),
}

impl Node {
    pub(super) fn scalar(text: &str, plain: bool, line: usize) -> Self {
        let value = if plain {
            Value::Plain(text.into())
        } else {
            Value::Quoted(text.into())
        };
        Self {
            value,
            line,
            size: text.len() + 1,
            depth: 0,
        }
    }

    pub(super) fn list(items: Vec<Self>, line: usize) -> Result<Self, Failure> {
        let (size, depth) = measure(items.iter(), line)?;
        Ok(Self {
            value: Value::List(items.into()),
            line,
            size,
            depth,
        })
    }

    /// Builds a mapping from its own `entries` and those `merged` in by YAML's `<<`. Its own keys override merged ones,
    /// and an earlier merged key overrides a later one.
    pub(super) fn map(
        mut entries: Vec<(Self, Self)>,
        mut merged: Vec<(Self, Self)>,
        line: usize,
    ) -> Result<Self, Failure> {
        let mut keys = BTreeSet::new();
        if let Some((key, _)) = entries
            .iter()
            .find(|(key, _)| key.text().is_some_and(|text| !keys.insert(text.clone())))
        {
            return Err(Failure::new(
                Cause::Duplicate(key.text().map(ToString::to_string).unwrap_or_default()),
                key.line,
            ));
        }
        merged.retain(|(key, _)| key.text().is_none_or(|text| keys.insert(text.clone())));
        entries.append(&mut merged);
        let (size, depth) = measure(entries.iter().flat_map(|(key, value)| [key, value]), line)?;
        Ok(Self {
            value: Value::Map(entries.into()),
            line,
            size,
            depth,
        })
    }

    pub(super) fn text(&self) -> Option<&Rc<str>> {
        match &self.value {
            Value::Plain(text) | Value::Quoted(text) => Some(text),
            Value::List(_) | Value::Map(_) => None,
        }
    }

    pub(super) fn is(&self, text: &str) -> bool {
        self.text().is_some_and(|own| **own == *text)
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(&self.value, Value::Plain(text) if matches!(&**text, "" | "~" | "null" | "Null" | "NULL"))
    }

    pub(super) fn entries(&self) -> Option<&[(Self, Self)]> {
        if let Value::Map(entries) = &self.value {
            Some(entries)
        } else {
            None
        }
    }

    /// A list's items. Null is an empty list, and any other value a list of one.
    pub(super) fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ if self.is_null() => &[],
            _ => std::slice::from_ref(self),
        }
    }

    /// The line of the deepest key or item on a path.
    pub(super) fn line_of(&self, path: &str) -> usize {
        let (mut node, mut line) = (self, self.line);
        for step in path.split(['.', '[', ']']).filter(|step| !step.is_empty()) {
            let entry = node.entries().unwrap_or_default().iter().find(|(key, _)| key.is(step));
            let item = || step.parse().ok().and_then(|index: usize| node.items().get(index));
            match entry
                .map(|(key, value)| (value, key.line))
                .or_else(|| item().map(|it| (it, it.line)))
            {
                Some(found) => (node, line) = found,
                None => break,
            }
        }
        line
    }

    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        self.entries()?
            .iter()
            .find(|(it, _)| it.is(key))
            .map(|(_, value)| value)
    }
}

fn measure<'a>(children: impl Iterator<Item = &'a Node>, line: usize) -> Result<(usize, usize), Failure> {
    let (size, depth) = children.fold((1_usize, 0), |(size, depth), it| {
        (size.saturating_add(it.size), depth.max(it.depth))
    });
    if depth < DEPTH_MAX {
        Ok((size, depth + 1))
    } else {
        Err(Failure::new(Cause::TooDeep, line))
    }
}
