//! `report`: the state that a bug report needs, without keys or user data.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use fabric_client::{Client, Method, REQUEST_TIMEOUT};
use serde_json::{Value, json};

use super::{download, pem_file};
use crate::error::Problem;

const SECTIONS: [&str; 8] = [
    "status",
    "nodes",
    "peers",
    "anchors",
    "cluster/upgrade",
    "encryption",
    "quarantine",
    "drops",
];
/// The fields and labels whose values Fabric chooses. All other text is replaced, so a new field cannot leak.
const VERBATIM: [&str; 15] = [
    "class",
    "encryption",
    "event",
    "kernel",
    "kind",
    "le",
    "mechanism",
    "mode",
    "path",
    "program",
    "reason",
    "software",
    "state",
    "version",
    "what",
];

/// Returns a warning for each missing section.
pub(super) async fn write(client: &Client, file: &Path, force: bool) -> Result<Vec<String>, Problem> {
    let (mut pseudonyms, mut warnings, mut metrics) = (Pseudonyms::default(), Vec::new(), Vec::new());
    download::copy(
        client.open(Method::GET, "/metrics", Bytes::new()).await?,
        REQUEST_TIMEOUT,
        &mut metrics,
    )
    .await?;
    let mut report = json!({"fabricctl": env!("CARGO_PKG_VERSION")});
    for section in SECTIONS {
        match client.get(&format!("/v1/{section}")).await {
            Ok(value) => report[section] = pseudonyms.value(section, value),
            Err(error) => warnings.push(format!("the report lacks {section}: {error}")),
        }
    }
    let metrics = String::from_utf8_lossy(&metrics);
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    report["metrics"] = samples.map(|line| pseudonyms.sample(line)).collect();
    let written = pem_file::write(file, &[&format!("{report:#}\n")], force);
    written.map_err(|error| Problem::File {
        path: file.to_owned(),
        message: error.to_string(),
    })?;
    Ok(warnings)
}

/// Equal texts get equal pseudonyms.
#[derive(Default)]
struct Pseudonyms(BTreeMap<String, usize>);

impl Pseudonyms {
    fn text(&mut self, field: &str, text: &str) -> String {
        let next = self.0.len();
        match VERBATIM.contains(&field) {
            true => text.to_owned(),
            false => format!("text-{}", self.0.entry(text.to_owned()).or_insert(next)),
        }
    }

    fn value(&mut self, field: &str, value: Value) -> Value {
        match value {
            Value::String(text) => self.text(field, &text).into(),
            Value::Array(items) => items.into_iter().map(|item| self.value(field, item)).collect(),
            Value::Object(_) if field == "alarms" => value["name"].clone(),
            // The encryption status has a field for each peer.
            Value::Object(peers) if field == "peers" && peers.values().all(Value::is_string) => peers
                .into_iter()
                .map(|(name, state)| (self.text(field, &name), self.value("state", state)))
                .collect(),
            Value::Object(fields) => fields
                .into_iter()
                .map(|(key, value)| (key.clone(), self.value(&key, value)))
                .collect(),
            other => other,
        }
    }

    /// Rewrites the labels of a line such as `name{label="value"} 1`.
    fn sample(&mut self, line: &str) -> String {
        let unescaped = line.replace("\\\\", "").replace("\\\"", "");
        let parts = Vec::from_iter(unescaped.split('"'));
        let pairs = parts.chunks(2).map(|pair| match pair {
            [before, value] => {
                let label = before.rsplit(['{', ',', '=']).nth(1).unwrap_or_default();
                format!("{before}\"{}\"", self.text(label, value))
            }
            rest => rest.concat(),
        });
        pairs.collect()
    }
}
