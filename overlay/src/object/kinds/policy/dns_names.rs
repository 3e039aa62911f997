//! The DNS names of an egress rule.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::PolicyError;
use crate::object::SpecError;
use crate::types::dns_name::DnsName;
use crate::types::hash::Hash;

/// Lower-case names without a final dot. A leading `*` stands for one or more labels. Clones share the list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct DnsNames {
    patterns: Arc<BTreeSet<String>>,
    id: u64,
}

impl DnsNames {
    pub const MAX: usize = 256;

    /// A hash of the list, which stays the same across hosts and restarts.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(String::as_str)
    }

    /// Whether the list covers a lower-case name without a final dot.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        // Wildcards sort first.
        let mut suffixes = self.iter().map_while(|pattern| pattern.strip_prefix('*'));
        self.patterns.contains(name) || suffixes.any(|suffix| name.ends_with(suffix))
    }
}

fn canonical(pattern: &str) -> Option<String> {
    if pattern == "*" {
        return Some(pattern.into());
    }
    let (wildcard, name) = pattern.split_at(if pattern.starts_with("*.") { 2 } else { 0 });
    let name: DnsName = name.parse().ok()?;
    let name = name.without_final_dot();
    name.parse::<IpAddr>().is_err().then(|| [wildcard, name].concat())
}

impl TryFrom<Vec<String>> for DnsNames {
    type Error = SpecError;

    fn try_from(given: Vec<String>) -> Result<Self, SpecError> {
        SpecError::limit("names", Self::MAX, given.len())?;
        let patterns = given
            .into_iter()
            .map(|text| canonical(text.trim()).ok_or(PolicyError::DnsName(text)));
        let patterns: BTreeSet<String> = patterns.collect::<Result<_, _>>()?;
        Ok(Self {
            id: Hash::of("dnsNames", &Vec::from_iter(patterns.iter().map(String::as_str))).to_u64(),
            patterns: patterns.into(),
        })
    }
}

impl From<DnsNames> for Vec<String> {
    fn from(names: DnsNames) -> Self {
        names.iter().map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &str) -> Result<DnsNames, SpecError> {
        Vec::from_iter(list.split(' ').map(str::to_owned)).try_into()
    }

    #[test]
    fn wildcard_stands_for_one_or_more_labels() {
        let list = names("API.Example.org. *.example.net bücher.example 0.example").unwrap();
        for name in [
            "api.example.org",
            "a.example.net",
            "a.b.example.net",
            "xn--bcher-kva.example",
        ] {
            assert!(list.matches(name), "{name}");
        }
        for name in [
            "example.net",
            "badexample.net",
            "x.api.example.org",
            "a.example.net.evil.test",
        ] {
            assert!(!list.matches(name) && names("*").unwrap().matches(name), "{name}");
        }
    }

    #[test]
    fn other_patterns_are_refused() {
        for text in [
            "",
            "*example.org",
            "a.*.org",
            ".example.org",
            "https://a.org",
            "a.org:443",
            "192.0.2.1",
        ] {
            assert!(names(text).is_err(), "{text}");
        }
    }
}
