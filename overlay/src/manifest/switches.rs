//! The spellings of "on", "off", "no limit" and "not set".

use super::tree::Node;
use crate::types::quantity::boolean;

/// The sections that turn a feature on by being present, and have no `enabled` field.
const FEATURES: [&str; 3] = ["bgp", "evpn", "healthCheck"];
/// The fields that mean no limit if they are unset.
const LIMITS: [&str; 7] = [
    "networks",
    "endpoints",
    "rules",
    "loadBalancerPorts",
    "floatingIPs",
    "connections",
    "maxPortBlocks",
];
/// A policy or load balancer without one of these would match something else, so an empty string is an error.
const MATCHES: [&str; 10] = [
    "from", "to", "selector", "cidrs", "except", "protocol", "ports", "icmpType", "icmpCode", "values",
];

/// Whether an optional field is written in a way that leaves it unset. `is_section` is false for a plain boolean.
pub(super) fn is_unset(field: &str, node: &Node, is_section: bool) -> bool {
    let text = node.text().map(|text| text.to_ascii_lowercase());
    match text.as_deref() {
        _ if node.is_null() => true,
        Some("") => {
            !MATCHES.contains(&field)
                && !LIMITS.contains(&field)
                && !matches!(field, "" | "binding" | "default" | "version")
        }
        Some("-1" | "unlimited" | "none") if LIMITS.contains(&field) => true,
        _ => is_section && FEATURES.contains(&field) && switch(node) == Some(false),
    }
}

/// The entries of a section that is written as `true`, or with `enabled: true`.
pub(super) fn enabled_section(field: &str, node: &Node) -> Option<Vec<(Node, Node)>> {
    let others = node
        .entries()
        .unwrap_or_default()
        .iter()
        .filter(|(key, _)| !key.is("enabled"));
    (FEATURES.contains(&field) && switch(node)?).then(|| others.cloned().collect())
}

/// The variant that a switch selects in an enum whose first variant is `none`. "On" is the last, which is the strictest.
pub(super) fn variant(variants: &[&'static str], node: &Node) -> Option<&'static str> {
    let [off @ "none", .., on] = variants else { return None };
    node.text()
        .and(switch(node))
        .map(|is_on| if is_on { *on } else { *off })
}

fn switch(node: &Node) -> Option<bool> {
    match &*node.get("enabled").unwrap_or(node).text()?.to_ascii_lowercase() {
        "enabled" => Some(true),
        "disabled" | "none" => Some(false),
        text => boolean(text),
    }
}
