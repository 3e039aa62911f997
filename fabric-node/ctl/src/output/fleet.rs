//! Formats `status --all` and `describe node`.

use std::collections::BTreeSet;

use fabric_client::types::nodes::NodeSummary;

use super::expiry::time_left;
use super::tables::{grid, section, state};

const UNKNOWN: &str = "?";

pub(crate) fn table(nodes: &[NodeSummary]) -> String {
    let rows = nodes.iter().map(|node| {
        let alarms = node.alarms.as_ref().map(|alarms| {
            let names = BTreeSet::from_iter(alarms.iter().map(|alarm| alarm.name.as_str()));
            if names.is_empty() {
                "-".to_owned()
            } else {
                Vec::from_iter(names).join(", ")
            }
        });
        let cells = [
            Some(node.name.clone()),
            Some(state(node.state).to_owned()),
            Some(if node.anchor { "yes" } else { "no" }.to_owned()),
            Some(node.version.clone()),
            node.last_contact_s.map(|age| {
                if age == 0 {
                    "now".to_owned()
                } else {
                    time_left(age) + " ago"
                }
            }),
            node.endpoints.map(|count| count.to_string()),
            node.certificate_left_s.map(time_left),
            alarms,
        ];
        cells.map(|cell| cell.unwrap_or_else(|| UNKNOWN.to_owned())).to_vec()
    });
    grid(
        &[
            "NAME",
            "STATE",
            "ANCHOR",
            "VERSION",
            "LAST CONTACT",
            "ENDPOINTS",
            "CERTIFICATE",
            "ALARMS",
        ],
        rows,
    )
}

pub(crate) fn details(node: &NodeSummary) -> String {
    let alarms = node
        .alarms
        .as_ref()
        .map_or("unknown: the node does not answer".to_owned(), |alarms| {
            grid(
                &["NAME", "MESSAGE"],
                alarms
                    .iter()
                    .map(|alarm| vec![alarm.name.clone(), alarm.message.clone()]),
            )
        });
    let (summary, addresses) = (table(std::slice::from_ref(node)), node.addresses.join(", "));
    format!(
        "{summary}ID:        {}\nAddresses: {addresses}\n{}",
        node.id,
        section("Alarms", &alarms)
    )
}
