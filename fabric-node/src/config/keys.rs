//! Detects unknown keys in the configuration file and suggests the closest known one.

use std::fmt;

use toml::de::{DeTable, DeValue};

const ETCD_KEYS: &[&str] = &[
    "etcd",
    "prefix",
    "ca_file",
    "certificate_file",
    "key_file",
    "user",
    "password_file",
];

/// Every key by section.
const KEYS: &[(&str, &[&str])] = &[
    ("node", &["name", "data", "intent", "stop_timeout"]),
    ("mesh", &["listen", "advertise"]),
    ("discovery", ETCD_KEYS),
    ("store", ETCD_KEYS),
    ("wire", &["max"]),
    ("underlay", &["ipv4", "ipv6", "port", "geneve_port", "strict_vxlan"]),
    ("encryption", &["port", "userspace"]),
    ("bgp", &["table"]),
    // Its keys are the operator's own names.
    ("providers", &[]),
    ("api", &["socket", "group", "https", "names"]),
    ("datapath", &["bpffs", "connections"]),
    ("log", &["format", "level"]),
    ("flow_log", &["path", "max_size"]),
];

/// An unknown key or section, with its line and a suggestion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownKey {
    line: usize,
    written: String,
    nearest: String,
}

impl fmt::Display for UnknownKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.written.starts_with('[') {
            "section"
        } else {
            "key"
        };
        write!(
            f,
            "{}: unknown {what} {}; did you mean {}?",
            self.line, self.written, self.nearest
        )
    }
}

/// All known keys, as (section, key).
pub(super) fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    KEYS.iter()
        .flat_map(|(section, keys)| keys.iter().map(move |key| (*section, *key)))
}

/// The first unknown key or section in the file.
pub(super) fn first_unknown(text: &str, table: &DeTable<'_>) -> Option<UnknownKey> {
    let line = |at: usize| text.get(..at).unwrap_or(text).matches('\n').count() + 1;
    let mut found: Vec<(usize, UnknownKey)> = Vec::new();
    for (name, value) in table.iter() {
        let at = name.span().start;
        match (
            KEYS.iter().find(|(section, _)| section == name.get_ref()),
            value.get_ref(),
        ) {
            (Some((section, known)), DeValue::Table(keys)) if !known.is_empty() => {
                let unknown = keys.keys().filter(|key| !known.contains(&key.get_ref().as_ref()));
                found.extend(unknown.map(|key| {
                    let (at, written) = (key.span().start, format!("{section}.{}", key.get_ref()));
                    (
                        at,
                        UnknownKey {
                            line: line(at),
                            nearest: nearest_key(&written),
                            written,
                        },
                    )
                }));
            }
            // Deserialization reports a section that is not a table.
            (Some(_), _) => {}
            (None, DeValue::Table(_)) => {
                let (written, nearest) = (format!("[{}]", name.get_ref()), nearest_section(name.get_ref()));
                found.push((
                    at,
                    UnknownKey {
                        line: line(at),
                        written,
                        nearest,
                    },
                ));
            }
            (None, _) => {
                let written = name.get_ref().to_string();
                found.push((
                    at,
                    UnknownKey {
                        line: line(at),
                        nearest: nearest_key(&written),
                        written,
                    },
                ));
            }
        }
    }
    found.into_iter().min_by_key(|(at, _)| *at).map(|(_, key)| key)
}

fn nearest_section(written: &str) -> String {
    let near = KEYS
        .iter()
        .map(|(section, _)| *section)
        .min_by_key(|section| strsim::damerau_levenshtein(section, written));
    format!("[{}]", near.unwrap_or_default())
}

/// The closest known key. If `written` has no section, section names are ignored.
fn nearest_key(written: &str) -> String {
    let distance = |section: &str, key: &str| match written.split_once('.') {
        Some(_) => strsim::damerau_levenshtein(&format!("{section}.{key}"), written),
        None => strsim::damerau_levenshtein(key, written),
    };
    let near = all().min_by_key(|(section, key)| distance(section, key));
    near.map(|(section, key)| format!("{section}.{key}"))
        .unwrap_or_default()
}
