//! Other unambiguous spellings of values, by field name. Stored objects have only the canonical ones.

use std::borrow::Cow;
use std::net::IpAddr;

use ipnet::IpNet;

use super::tree::{Node, Value};

/// The canonical spelling of a field's scalar, or of an item of its list.
pub(super) fn text<'a>(field: &str, text: &'a str) -> Cow<'a, str> {
    let canonical = match field {
        "description" if text.contains(['\n', '\t']) => Some(Vec::from_iter(text.split_whitespace()).join(" ")),
        "protocol" => Some(text.to_ascii_lowercase()),
        "ports" => text
            .split_once('-')
            .map(|(low, high)| format!("{}-{}", low.trim(), high.trim())),
        "mac" | "allowedMacs" => mac(text),
        "allowedHosts" | "nodes" if text.parse::<IpAddr>().is_err() => {
            text.split('.').next().map(str::to_ascii_lowercase)
        }
        "cidrs" | "prefix" | "routedPrefixes" | "addressPool" => {
            // By 0.0.0.0 or ::, the writer may mean every address.
            let host = text.parse::<IpAddr>().ok().filter(|it| !it.is_unspecified());
            host.map(|it| IpNet::from(it).to_string())
        }
        "address" | "addresses" | "snatAddresses" | "nextHops" | "via" => {
            // Without host bits, the writer may mean the whole prefix.
            let net = text
                .parse::<IpNet>()
                .ok()
                .filter(|it| it.addr() != it.network() || it.prefix_len() == it.max_prefix_len());
            net.map(|it| it.addr().to_string())
        }
        _ => None,
    };
    canonical.map_or(text.into(), Cow::Owned)
}

fn mac(text: &str) -> Option<String> {
    let digits = text.replace(['-', '.'], "");
    (digits.len() == 12 && digits.bytes().all(|c| c.is_ascii_hexdigit()))
        .then(|| [0, 2, 4, 6, 8, 10].map(|at| &digits[at..at + 2]).join(":"))
}

/// The items that one item of a field's list stands for.
pub(super) fn items(field: &str, item: &Node) -> Vec<Node> {
    if let Some(text) = item.text().filter(|text| !field.is_empty() && text.contains(',')) {
        return text
            .split(',')
            .map(|part| Node::scalar(part.trim(), false, item.line))
            .collect();
    }
    echo_rules(item)
        .filter(|_| matches!(field, "ingress" | "egress"))
        .unwrap_or_else(|| vec![item.clone()])
}

/// A rule has one type number, so a type's name makes a rule for each IP version.
fn echo_rules(rule: &Node) -> Option<Vec<Node>> {
    let numbers = match &*rule.get("icmpType")?.text()?.to_ascii_lowercase() {
        "echo-request" => ["8", "128"],
        "echo-reply" => ["0", "129"],
        _ => return None,
    };
    let only_v6 = rule.get("protocol")?.text()?.contains('6');
    let rules = numbers.into_iter().skip(only_v6.into()).map(|number| {
        let entries = rule.entries()?.iter().cloned().map(|(key, value)| {
            let value = if key.is("icmpType") {
                Node::scalar(number, true, value.line)
            } else {
                value
            };
            (key, value)
        });
        let mut rule = rule.clone();
        rule.value = Value::Map(entries.collect());
        Some(rule)
    });
    rules.collect()
}
