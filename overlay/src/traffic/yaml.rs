//! Prints a manifest as people write it, with one line for each rule. The YAML library has no flow style.

use serde_json::Value;

use crate::types::quantity;

/// These keys come first, and the others follow in alphabetical order.
const ORDER: &str = "apiVersion kind domain appliesTo podSelector policyTypes ingress action from to protocol port";

pub(super) fn document(manifest: &Value) -> String {
    let head = fields(manifest).filter(|(key, _)| *key != "spec");
    let mut text = String::from_iter(head.map(|(key, value)| format!("{key}: {}\n", flow(value)))) + "spec:\n";
    for (key, value) in fields(&manifest["spec"]) {
        match (key, value) {
            ("ingress" | "egress", Value::Array(rules)) => {
                text += &format!("  {key}:\n");
                text.extend(rules.iter().map(|rule| format!("    - {}\n", flow(rule))));
            }
            _ => text += &format!("  {key}: {}\n", flow(value)),
        }
    }
    text
}

fn fields(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let mut fields = Vec::from_iter(
        value
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, value)| (key.as_str(), value)),
    );
    fields.sort_by_key(|(key, _)| (ORDER.split(' ').take_while(|first| first != key).count(), *key));
    fields.into_iter()
}

fn flow(value: &Value) -> String {
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            let entries = fields(value).map(|(key, value)| format!("{}: {}", scalar(key), flow(value)));
            format!("{{ {} }}", Vec::from_iter(entries).join(", "))
        }
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        Value::String(text) => scalar(text),
        other => other.to_string(),
    }
}

/// Quotes what a YAML 1.1 parser might not read as the same string.
fn scalar(text: &str) -> String {
    let is_keyword = quantity::boolean(text).is_some() || matches!(&*text.to_ascii_lowercase(), "y" | "n" | "null");
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    match is_word && !is_keyword || text.parse::<ipnet::Ipv4Net>().is_ok() {
        true => text.to_owned(),
        false => Value::from(text).to_string(),
    }
}
