//! The DHCP and DNS settings of a Network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::endpoint::enabled;
use crate::object::bounded::Bounded;
pub use crate::types::dns_name::DnsName;
use crate::types::prefix::Prefix;
use crate::types::subnet::Subnet;

/// DHCPv4, DHCPv6 and router advertisements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Dhcp {
    /// Whether to serve DHCP and send router advertisements. A manifest may omit it, which means true.
    pub enabled: bool,
    /// Resolvers to offer instead of the network's own.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub dns_servers: Bounded<IpAddr, 8>,
    /// Time servers to offer.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub ntp_servers: Bounded<IpAddr, 8>,
    /// The TFTP server for PXE.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub next_server: Option<Ipv4Addr>,
    /// The boot file for PXE. A URL is also offered by DHCPv6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub boot_file: Option<BootFile>,
    /// Whether to offer the router as the default route; true if unset. Routes to the router's other prefixes are
    /// always offered.
    #[serde(default = "enabled", skip_serializing_if = "Clone::clone")]
    pub default_route: bool,
    /// Further IPv4 routes to offer.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<DhcpRoute>)]
    pub routes: Bounded<DhcpRoute, 32>,
    /// The subnets to serve; all if unset.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub subnets: Bounded<Subnet, 8>,
    /// Whether to permit SLAAC in each /64 in which the endpoint has the EUI-64 address of its MAC address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub slaac: bool,
}

impl Dhcp {
    /// Whether the subnet of an on-link address is served.
    #[must_use]
    pub fn serves(&self, address: IpAddr) -> bool {
        self.subnets.is_empty() || self.subnets.iter().any(|it| it.contains(address))
    }

    /// A key that is set and needs cluster version 7.
    pub(crate) fn recent_key(&self) -> Option<&'static str> {
        let keys = [
            (!self.default_route, "dhcp.defaultRoute"),
            (!self.routes.is_empty(), "dhcp.routes"),
            (!self.subnets.is_empty(), "dhcp.subnets"),
            (self.slaac, "dhcp.slaac"),
        ];
        keys.into_iter().find_map(|(is_set, key)| is_set.then_some(key))
    }
}

/// A classless static route (RFC 3442).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DhcpRoute {
    /// The destination; 0.0.0.0/0 replaces the default route.
    #[schema(value_type = String)]
    pub prefix: Prefix,
    /// The next hop, for the endpoints in its subnet. With 0.0.0.0, the prefix is on-link for all endpoints.
    #[schema(value_type = String)]
    pub via: Ipv4Addr,
}

/// The resolver at each subnet's router address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Dns {
    /// Whether to answer DNS queries. A manifest may omit it, which means true.
    pub enabled: bool,
    /// Resolvers for all other names, as `ADDRESS` or `ADDRESS:PORT`. The host queries them from its own address.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub forwarders: Bounded<Forwarder, 4>,
    /// Which queries are forwarded; all if unset. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Forward::is_all")]
    pub forward: Forward,
    /// Static records.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<DnsRecord>)]
    pub records: Bounded<Record, 256>,
}

/// The outside names that a resolver looks up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = DnsForward)]
#[serde(rename_all = "lowercase")]
pub enum Forward {
    /// Any name.
    #[default]
    All,
    /// Only those in the `dnsNames` of the endpoint's rules. Others do not exist.
    Allowed,
}

impl Forward {
    #[must_use]
    pub fn is_all(&self) -> bool {
        *self == Self::All
    }
}

/// Why a DHCP or DNS setting is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}, not {given:?}")]
pub struct ServiceError {
    expected: &'static str,
    given: String,
}

/// A name that fits the `file` field of a DHCP message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct BootFile(String);

impl BootFile {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for BootFile {
    type Error = ServiceError;

    fn try_from(given: String) -> Result<Self, ServiceError> {
        if (1..128).contains(&given.len()) && !given.contains(char::is_control) {
            return Ok(Self(given));
        }
        Err(ServiceError {
            expected: "a file name or URL of 1 to 127 bytes",
            given,
        })
    }
}

/// An upstream resolver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Forwarder(SocketAddr);

impl Forwarder {
    #[must_use]
    pub fn address(self) -> SocketAddr {
        self.0
    }
}

impl TryFrom<String> for Forwarder {
    type Error = ServiceError;

    fn try_from(given: String) -> Result<Self, ServiceError> {
        match given
            .parse()
            .or_else(|_| given.parse().map(|ip| SocketAddr::new(ip, 53)))
        {
            Ok(at) if at.port() != 0 && !at.ip().is_unspecified() && !at.ip().is_multicast() => Ok(Self(at)),
            _ => Err(ServiceError {
                expected: "a unicast address with an optional port, such as 192.0.2.53 or [2001:db8::53]:5353",
                given,
            }),
        }
    }
}

impl From<Forwarder> for String {
    fn from(Forwarder(at): Forwarder) -> Self {
        if at.port() == 53 {
            at.ip().to_string()
        } else {
            at.to_string()
        }
    }
}

/// A static DNS record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DnsRecord {
    /// A name without a dot, or one such as `_http._tcp`, is relative to `DOMAIN.internal`.
    name: String,
    /// A, AAAA, CNAME, MX, PTR, SRV or TXT. Optional for addresses.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    /// The data, as in a zone file but without quotes.
    value: String,
    /// The time to live, in seconds; 30 if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl: Option<u32>,
}

/// A valid static record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "DnsRecord", into = "DnsRecord")]
pub struct Record {
    given: DnsRecord,
    name: DnsName,
    data: RecordData,
}

/// The type and data of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordData {
    /// A or AAAA.
    Address(IpAddr),
    /// An alias.
    Cname(DnsName),
    /// Preference and mail server.
    Mx(u16, DnsName),
    /// A reverse mapping.
    Ptr(DnsName),
    /// Priority, weight and port; target.
    Srv([u16; 3], DnsName),
    /// Text.
    Txt(String),
}

impl Record {
    /// The owner name.
    #[must_use]
    pub fn name(&self) -> &DnsName {
        &self.name
    }

    /// The type and data.
    #[must_use]
    pub fn data(&self) -> &RecordData {
        &self.data
    }

    /// The TTL in seconds, if the manifest gives one.
    #[must_use]
    pub fn ttl(&self) -> Option<u32> {
        self.given.ttl
    }
}

impl TryFrom<DnsRecord> for Record {
    type Error = ServiceError;

    fn try_from(given: DnsRecord) -> Result<Self, ServiceError> {
        let invalid = |expected, given: &str| ServiceError {
            expected,
            given: given.to_owned(),
        };
        let value = given.value.as_str();
        let (expected, data) = match given.kind.as_deref().map(str::to_ascii_uppercase).as_deref() {
            None => (
                "an IP address, or a record with a type",
                value.parse().ok().map(RecordData::Address),
            ),
            Some("A") => (
                "an IPv4 address",
                value.parse().ok().map(|ip: Ipv4Addr| RecordData::Address(ip.into())),
            ),
            Some("AAAA") => (
                "an IPv6 address",
                value.parse().ok().map(|ip: Ipv6Addr| RecordData::Address(ip.into())),
            ),
            Some("CNAME") => (NAME, value.parse().ok().map(RecordData::Cname)),
            Some("PTR") => (NAME, value.parse().ok().map(RecordData::Ptr)),
            Some("MX") => (
                "PREFERENCE NAME",
                numbers_and_name(value).map(|([n], name)| RecordData::Mx(n, name)),
            ),
            Some("SRV") => (
                "PRIORITY WEIGHT PORT NAME",
                numbers_and_name(value).map(|(n, name)| RecordData::Srv(n, name)),
            ),
            Some("TXT") => (
                "text without control characters",
                (!value.is_empty() && !value.contains(char::is_control)).then(|| RecordData::Txt(value.to_owned())),
            ),
            Some(other) => return Err(invalid("the type A, AAAA, CNAME, MX, PTR, SRV or TXT", other)),
        };
        Ok(Self {
            name: given.name.parse().map_err(|_| invalid(NAME, &given.name))?,
            data: data.ok_or_else(|| invalid(expected, value))?,
            given,
        })
    }
}

impl From<Record> for DnsRecord {
    fn from(record: Record) -> Self {
        record.given
    }
}

fn numbers_and_name<const N: usize>(value: &str) -> Option<([u16; N], DnsName)> {
    let (numbers, name) = value.rsplit_once(' ')?;
    let numbers: Option<Vec<u16>> = numbers.split_whitespace().map(|number| number.parse().ok()).collect();
    Some((numbers?.try_into().ok()?, name.parse().ok()?))
}

const NAME: &str = "a DNS name of ASCII letters, digits, '-', '_' and '.'";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_describe_the_expected_value() {
        let cases = [
            ("forwarders: [dns.example]", "a unicast address"),
            ("forwarders: ['192.0.2.1:0']", "a unicast address"),
            ("records: [{name: a, value: b}]", "a record with a type"),
            ("records: [{name: a, type: A, value: 'fd00::1'}]", "an IPv4 address"),
            (
                "records: [{name: a, type: srv, value: 80 b}]",
                "PRIORITY WEIGHT PORT NAME",
            ),
            ("records: [{name: a..b, value: 10.0.0.2}]", "a DNS name"),
        ];
        for (setting, expected) in cases {
            let error = serde_norway::from_str::<Dns>(&format!("{{enabled: true, {setting}}}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
