//! A proposed policy, and the parts of its manifest that both formats share.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::summary::{Peer, Rule};
use crate::forwarding::Direction;
use crate::types::hash::Hash;

/// The value of each chosen label, or `None` where the endpoints lack it.
pub(super) type Group<'a> = BTreeMap<&'a str, Option<&'a str>>;

/// The rules of one group.
pub(super) struct Policy<'a> {
    pub(super) subject: &'a Group<'a>,
    pub(super) rules: Vec<(Direction, Rule)>,
}

impl Policy<'_> {
    /// A name that no other group gets, in this proposal or a later one.
    pub(super) fn name(&self, part: usize) -> String {
        let values = Vec::from_iter(self.subject.values().copied());
        let text = Vec::from_iter(values.iter().map(|value| value.unwrap_or("unlabelled"))).join("-");
        let name = format!(
            "{:.44}",
            text.to_ascii_lowercase()
                .replace(|c: char| !c.is_ascii_alphanumeric(), "-")
        );
        let is_ambiguous = |value: &&str| ["", "unlabelled"].contains(value) || values.len() > 1 && value.contains('-');
        if part == 0 && name == text && !name.ends_with('-') && !values.iter().flatten().any(is_ambiguous) {
            return format!("allow-{name}");
        }
        let hash = Hash::of("proposal", &[&json!([values, part]).to_string()]);
        format!("allow-{name}-{:08x}", hash.to_u64() as u32)
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let name = self.name(0);
        let missing = self.subject.iter().find(|(_, value)| value.is_none());
        let is_widened = self.rules.iter().any(|(_, rule)| rule.is_widened);
        let names = self.rules.iter().filter_map(|(_, rule)| {
            if let Peer::DnsNames(names) = &rule.peer {
                Some(names.iter())
            } else {
                None
            }
        });
        let wildcards = Vec::from_iter(names.flatten().filter(|name| name.starts_with('*'))).join(", ");
        [
(!wildcards.is_empty()).then(|| format!("{name} allows {wildcards}: if strangers can register names there, list those of `policy traffic` instead")),
            missing.map(|(key, _)| format!("{name} treats all endpoints without the label {key} alike")),
            is_widened.then(|| {
                format!(
                    "{name} had too many addresses or ports to list: check its prefixes and ranges"
                )
            }),
        ]
        .into_iter()
        .flatten()
    }
}

/// The selector for these labels.
pub(super) fn selector<'a>(labels: impl IntoIterator<Item = (&'a &'a str, &'a Option<&'a str>)>) -> Value {
    let (mut selector, mut absent) = (json!({}), Vec::new());
    for (key, value) in labels {
        match value {
            Some(value) => selector["matchLabels"][key] = json!(value),
            None => absent.push(json!({"key": key, "operator": "DoesNotExist"})),
        }
    }
    if !absent.is_empty() {
        selector["matchExpressions"] = absent.into();
    }
    selector
}

/// Adds a rule to a spec. Both formats have the same lists.
pub(super) fn add_rule(spec: &mut Value, direction: Direction, peer: Value, mut rule: Value) {
    let (list, side) = if direction == Direction::Egress {
        ("egress", "to")
    } else {
        ("ingress", "from")
    };
    rule[side] = peer;
    match &mut spec[list] {
        Value::Array(rules) => rules.push(rule),
        unset => *unset = json!([rule]),
    }
}
