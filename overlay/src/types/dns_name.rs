//! DNS names in records, aliases and the configuration of functions.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const LENGTH_MAX: usize = 253;
/// Leaves room for any `DOMAIN.internal`.
const RELATIVE_MAX: usize = 180;

/// A lower-case DNS name. A name without a dot, or one such as `_http._tcp`, is relative unless it ends with a dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct DnsName(String);

/// Text that is not a DNS name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a DNS name of letters, digits, '-', '_' and '.', not {0:?}")]
pub struct NotADnsName(String);

impl DnsName {
    /// The name of an address's PTR record.
    #[must_use]
    pub fn reverse(address: IpAddr) -> Self {
        Self(match address {
            IpAddr::V4(v4) => {
                let [a, b, c, d] = v4.octets();
                format!("{d}.{c}.{b}.{a}.in-addr.arpa")
            }
            IpAddr::V6(v6) => {
                let digits = format!("{:032x}", v6.to_bits());
                String::from_iter(digits.chars().rev().flat_map(|digit| [digit, '.'])) + "ip6.arpa"
            }
        })
    }

    /// The fully qualified name in a domain, without a final dot.
    #[must_use]
    pub fn qualified(&self, domain: &str) -> String {
        match is_relative(&self.0) {
            true => format!("{}.{domain}.internal", self.0),
            false => self.without_final_dot().to_owned(),
        }
    }

    pub(crate) fn without_final_dot(&self) -> &str {
        self.0.trim_suffix('.')
    }
}

fn is_relative(name: &str) -> bool {
    name.rsplit_once('.').is_none_or(|(_, last)| last.starts_with('_'))
}

/// The A-label (RFC 5890) of a label of letters and digits. Those that would need Unicode normalization are refused.
fn to_ascii(label: &str) -> Option<String> {
    let label = label.to_lowercase();
    if label.is_ascii() {
        return Some(label);
    }
    let is_compatibility_form = |c| ('\u{f900}'..='\u{ffef}').contains(&c);
    let is_plain = |c: char| c == '-' || c.is_ascii_digit() || c.is_alphabetic() && !is_compatibility_form(c);
    (label.len() <= LENGTH_MAX && label.chars().all(is_plain)).then_some(())?;
    Some(format!("xn--{}", idna::punycode::encode_str(&label)?))
}

impl FromStr for DnsName {
    type Err = NotADnsName;

    fn from_str(text: &str) -> Result<Self, NotADnsName> {
        if !text.is_ascii() {
            let labels: Option<Vec<String>> = text.split('.').map(to_ascii).collect();
            return labels
                .and_then(|labels| labels.join(".").parse().ok())
                .ok_or_else(|| NotADnsName(text.to_owned()));
        }
        let is_label = |label: &str| {
            (1..64).contains(&label.len()) && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
        };
        let bare = text.trim_suffix('.');
        let limit = if is_relative(text) { RELATIVE_MAX } else { LENGTH_MAX };
        if bare.len() > limit || !bare.split('.').all(is_label) {
            return Err(NotADnsName(text.to_owned()));
        }
        // The final dot stays only where it changes the meaning.
        Ok(Self(if is_relative(bare) { text } else { bare }.to_ascii_lowercase()))
    }
}

impl TryFrom<String> for DnsName {
    type Error = NotADnsName;

    fn try_from(text: String) -> Result<Self, NotADnsName> {
        text.parse()
    }
}

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_names_and_service_names_are_relative() {
        let names = ["DB", "_a._tcp", "db.", "example.org", "Example.org."];
        assert_eq!(
            names.map(|name| name.parse::<DnsName>().unwrap().qualified("red")),
            [
                "db.red.internal",
                "_a._tcp.red.internal",
                "db",
                "example.org",
                "example.org"
            ]
        );
    }

    #[test]
    fn ipv6_reverse_name_has_one_label_per_digit() {
        let name = DnsName::reverse("fd00::1a".parse().unwrap()).to_string();
        assert_eq!(name, format!("a.1.{}d.f.ip6.arpa", "0.".repeat(28)));
    }
}
