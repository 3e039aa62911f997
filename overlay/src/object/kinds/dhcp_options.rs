//! The DHCP settings of one Endpoint.

use std::net::{IpAddr, Ipv4Addr};

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::object::bounded::Bounded;

/// The options that carry the exchange itself, in DHCPv4 and in DHCPv6.
const RESERVED_V4: [u16; 10] = [0, 50, 52, 53, 54, 55, 57, 61, 82, 255];
const RESERVED_V6: [u16; 13] = [0, 1, 2, 3, 4, 5, 6, 8, 9, 13, 14, 25, 26];

/// What the network's DHCP server tells only this endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct EndpointDhcp {
    /// Resolvers that replace the network's of the same family. 0.0.0.0 or :: offers none.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub dns_servers: Bounded<IpAddr, 16>,
    /// Replaces the network's `nextServer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub next_server: Option<Ipv4Addr>,
    /// Options that are added, or that replace the network's.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<DhcpOptionSpec>)]
    pub options: Bounded<CustomOption, 32>,
}

/// A DHCP option with at most one of `text`, `addresses` and `hex`. Without any, the option is not sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DhcpOptionSpec {
    /// The option's number.
    code: u16,
    /// Whether it is an option of DHCPv6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ipv6: bool,
    /// The value as text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    text: String,
    /// The value as addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    addresses: Vec<IpAddr>,
    /// The value as hexadecimal bytes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    hex: String,
}

/// A valid option.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "DhcpOptionSpec", into = "DhcpOptionSpec")]
pub struct CustomOption {
    spec: DhcpOptionSpec,
    data: Vec<u8>,
}

/// Why a DHCP option is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    #[error("option {0} does not exist, or is reserved for the server")]
    Code(u16),
    #[error("specify only one of `text`, `addresses` and `hex`")]
    SeveralValues,
    #[error("`hex` takes pairs of hexadecimal digits, such as 05:dc")]
    Hex,
    #[error("`addresses` takes IPv4 addresses, or IPv6 addresses with `ipv6: true`")]
    Family,
    #[error("an option has at most 255 bytes")]
    TooLong,
}

impl CustomOption {
    #[must_use]
    pub fn code(&self) -> u16 {
        self.spec.code
    }

    #[must_use]
    pub fn is_ipv6(&self) -> bool {
        self.spec.ipv6
    }

    /// The encoded value, which is empty if the option is suppressed.
    #[must_use]
    pub fn data(&self) -> &[u8] {
        &self.data
    }
}

impl TryFrom<DhcpOptionSpec> for CustomOption {
    type Error = OptionError;

    fn try_from(spec: DhcpOptionSpec) -> Result<Self, OptionError> {
        let is_reserved = match spec.ipv6 {
            true => RESERVED_V6.contains(&spec.code),
            false => RESERVED_V4.contains(&spec.code) || spec.code > u8::MAX.into(),
        };
        if is_reserved {
            return Err(OptionError::Code(spec.code));
        }
        let data = encode(&spec)?;
        u8::try_from(data.len()).map_err(|_| OptionError::TooLong)?;
        Ok(Self { spec, data })
    }
}

impl From<CustomOption> for DhcpOptionSpec {
    fn from(option: CustomOption) -> Self {
        option.spec
    }
}

fn encode(spec: &DhcpOptionSpec) -> Result<Vec<u8>, OptionError> {
    let octets = |address: &IpAddr| match (address, spec.ipv6) {
        (IpAddr::V4(v4), false) => Ok(v4.octets().to_vec()),
        (IpAddr::V6(v6), true) => Ok(v6.octets().to_vec()),
        _ => Err(OptionError::Family),
    };
    match (&*spec.text, &*spec.addresses, &*spec.hex) {
        (text, [], "") => Ok(text.into()),
        ("", addresses, "") => Ok(addresses.iter().map(octets).collect::<Result<Vec<_>, _>>()?.concat()),
        ("", [], hex) => {
            let digits = hex.trim_start_matches("0x").replace([':', ' ', '-', '.'], "");
            HEXLOWER_PERMISSIVE
                .decode(digits.as_bytes())
                .map_err(|_| OptionError::Hex)
        }
        _ => Err(OptionError::SeveralValues),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_encoded_or_refused() {
        let long = format!("code: 15, text: {}", "a".repeat(256));
        for (fields, expected) in [
            ("code: 15, text: ab", Ok(&b"ab"[..])),
            ("code: 42, addresses: [10.0.0.1]", Ok(&[10, 0, 0, 1])),
            ("code: 26, hex: '05:DC'", Ok(&[5, 220])),
            ("code: 3", Ok(&[])),
            ("code: 53, hex: '01'", Err(OptionError::Code(53))),
            ("code: 256", Err(OptionError::Code(256))),
            ("code: 3, ipv6: true", Err(OptionError::Code(3))),
            ("code: 26, hex: 5dc", Err(OptionError::Hex)),
            ("code: 42, addresses: ['fd00::1']", Err(OptionError::Family)),
            ("code: 15, text: a, hex: '61'", Err(OptionError::SeveralValues)),
            (&long, Err(OptionError::TooLong)),
        ] {
            let spec: DhcpOptionSpec = serde_norway::from_str(&format!("{{{fields}}}")).unwrap();
            let data = CustomOption::try_from(spec).map(|option| option.data);
            assert_eq!(data, expected.map(Vec::from), "{fields}");
        }
    }
}
