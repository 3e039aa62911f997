//! Encodes objects as record bodies. Versions 1 to 3 are frozen postcard structures. An object is written in the lowest
//! version that can express it, so that older nodes can read it; all others use the `numbered` encoding. Decoding
//! applies the same validation as manifest parsing.

mod numbered;
mod policy;
mod router;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use membership::hlc::Stamp;
use membership::id::Label;
use membership::record::Body;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::policy::PolicyV1;
use self::router::RouterV1;
use super::kinds::domain::{DefaultPolicy, Description, Encapsulation};
use super::kinds::endpoint::{AllowedAddresses, Source};
use super::kinds::network::UnknownUnicast;
use super::{AddressSetSpec, DomainSpec, EndpointSpec, Kind, NetworkSpec, Spec, SpecError};
use crate::types::name::{Mac, Mtu, ValueError, Vni};
use crate::types::prefix::Prefix;
use crate::types::subnet::Subnet;

/// The body version of [`TimestampedV3`].
const TIMESTAMPED_VERSION: u16 = 3;

/// Why a body cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// Written by a later release.
    #[error("format version {0} is not known to this release; upgrade this node")]
    Version(u16),
    /// A field of a later release.
    #[error("field number {0} is not known to this release; upgrade this node")]
    Field(u16),
    /// A numbered body that is not a valid spec.
    #[error("invalid: {0}")]
    Invalid(String),
    /// The bytes do not match the body's version.
    #[error("damaged: {0}")]
    Damaged(postcard::Error),
    /// Extra bytes follow the value.
    #[error("damaged: {0} bytes too many")]
    Trailing(usize),
    /// A timestamp wrapper (version 3) contains another one.
    #[error("damaged: two versions in each other")]
    Nested,
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Spec(#[from] SpecError),
}

#[derive(Serialize, Deserialize)]
struct DomainV1 {
    description: String,
    allow: bool,
}

#[derive(Serialize, Deserialize)]
struct NetworkV1 {
    subnets: Vec<Subnet>,
    vni: Option<Vni>,
    mtu: Option<Mtu>,
}

#[derive(Serialize, Deserialize)]
struct EndpointV1 {
    network: Label,
    mac: Option<[u8; 6]>,
    addresses: Vec<IpAddr>,
    labels: BTreeMap<String, String>,
    allowed_hosts: Vec<Label>,
}

/// Adds the choice of Geneve encapsulation.
#[derive(Serialize, Deserialize)]
struct DomainV2 {
    domain: DomainV1,
    geneve: bool,
}

/// Adds flooding of unknown unicast.
#[derive(Serialize, Deserialize)]
struct NetworkV2 {
    network: NetworkV1,
    flood: bool,
}

/// Adds `allowedAddresses`.
#[derive(Serialize, Deserialize)]
struct EndpointV2 {
    endpoint: EndpointV1,
    allowed: Vec<PrefixV1>,
}

/// As text, the prefixes of a full set would not fit a record.
#[derive(Serialize, Deserialize)]
struct AddressSetV1 {
    cidrs: Vec<PrefixV1>,
    description: Description,
    owner: Option<Label>,
}

/// Wraps another body with the time at which the object acquired its exclusive resources. See `object::age`.
#[derive(Serialize, Deserialize)]
struct TimestampedV3 {
    since: Stamp,
    version: u16,
    bytes: Vec<u8>,
}

/// A prefix as address and length.
type PrefixV1 = (IpAddr, u8);

impl Spec {
    /// Encodes the spec as a record body.
    #[must_use]
    pub fn encode(&self) -> Body {
        let frozen = self.required_version().0 < numbered::SINCE;
        match self.clone() {
            Self::Domain(spec) if frozen => match spec.encapsulation {
                Encapsulation::Vxlan => body(1, &DomainV1::from(spec)),
                Encapsulation::Geneve => body(2, &DomainV2::from(spec)),
            },
            Self::Network(spec) if frozen => match spec.unknown_unicast {
                UnknownUnicast::Drop => body(1, &NetworkV1::from(spec)),
                UnknownUnicast::Flood => body(2, &NetworkV2::from(spec)),
            },
            Self::Endpoint(spec) if frozen && spec.allowed_addresses.is_empty() => body(1, &EndpointV1::from(spec)),
            Self::Endpoint(spec) if frozen => body(2, &EndpointV2::from(spec)),
            Self::Router(spec) if frozen => body(1, &RouterV1::from(spec)),
            Self::SecurityPolicy(spec) if frozen => body(1, &PolicyV1::from(spec)),
            Self::AddressSet(spec) => body(1, &AddressSetV1::from(spec)),
            _ => numbered::encode(self),
        }
    }

    /// Reads the body of a record of this kind.
    pub fn decode(kind: Kind, body: &Body) -> Result<Self, BodyError> {
        match (kind, body.version) {
            (Kind::Domain, 1) => Ok(Self::Domain(read::<DomainV1>(body)?.try_into()?)),
            (Kind::Domain, 2) => Ok(Self::Domain(read::<DomainV2>(body)?.try_into()?)),
            (Kind::Network, 1) => Ok(Self::Network(read::<NetworkV1>(body)?.try_into()?)),
            (Kind::Network, 2) => Ok(Self::Network(read::<NetworkV2>(body)?.try_into()?)),
            (Kind::Endpoint, 1) => Ok(Self::Endpoint(read::<EndpointV1>(body)?.try_into()?)),
            (Kind::Endpoint, 2) => Ok(Self::Endpoint(read::<EndpointV2>(body)?.try_into()?)),
            (Kind::AddressSet, 1) => Ok(Self::AddressSet(read::<AddressSetV1>(body)?.try_into()?)),
            (Kind::Router, 1) => Ok(Self::Router(read::<RouterV1>(body)?.try_into()?)),
            (Kind::SecurityPolicy, 1) => Ok(Self::SecurityPolicy(read::<PolicyV1>(body)?.try_into()?)),
            (Kind::Network | Kind::Endpoint | Kind::Gateway, TIMESTAMPED_VERSION) => match read::<TimestampedV3>(body)?
            {
                TimestampedV3 {
                    version: TIMESTAMPED_VERSION,
                    ..
                } => Err(BodyError::Nested),
                kept => Self::decode(kind, &kept.inner()),
            },
            (_, numbered::VERSION) => numbered::decode(kind, &body.bytes),
            (_, version) => Err(BodyError::Version(version)),
        }
    }
}

impl TimestampedV3 {
    fn inner(self) -> Body {
        Body {
            version: self.version,
            bytes: self.bytes.into(),
        }
    }
}

/// Encodes a spec together with the time at which the object acquired its exclusive resources.
pub(super) fn encode_with_age(since: Stamp, spec: &Spec) -> Body {
    let Body { version, bytes } = spec.encode();
    let bytes = bytes.to_vec();
    body(TIMESTAMPED_VERSION, &TimestampedV3 { since, version, bytes })
}

/// The timestamp that [`encode_with_age`] stored in a body, if any.
pub(super) fn carried_age(body: &Body) -> Option<Stamp> {
    // The timestamp is the first field, so it can be read without copying the inner body.
    let kept = (body.version == TIMESTAMPED_VERSION).then(|| postcard::take_from_bytes(&body.bytes));
    kept?.ok().map(|(since, _)| since)
}

fn body(version: u16, value: &impl Serialize) -> Body {
    // postcard into a vector fails only for sequences of unknown length and for values that refuse to be serialized;
    // the types above have neither.
    let bytes = postcard::to_stdvec(value).expect("types of known length serialize into memory");
    Body {
        version,
        bytes: bytes.into(),
    }
}

fn encode_prefix(prefix: &Prefix) -> PrefixV1 {
    (prefix.net().addr(), prefix.net().prefix_len())
}

fn decode_prefix((address, length): PrefixV1) -> Result<Prefix, ValueError> {
    let net = IpNet::new(address, length).map_err(|_| ValueError::PrefixSyntax(format!("{address}/{length}")))?;
    net.try_into()
}

/// Reads a postcard value that fills the body.
pub(crate) fn read<T: DeserializeOwned>(body: &Body) -> Result<T, BodyError> {
    let (value, rest) = postcard::take_from_bytes(&body.bytes).map_err(BodyError::Damaged)?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(BodyError::Trailing(rest.len()))
    }
}

impl From<AddressSetSpec> for AddressSetV1 {
    fn from(
        AddressSetSpec {
            cidrs,
            description,
            owner,
        }: AddressSetSpec,
    ) -> Self {
        Self {
            cidrs: cidrs.iter().map(encode_prefix).collect(),
            description,
            owner,
        }
    }
}

impl TryFrom<AddressSetV1> for AddressSetSpec {
    type Error = BodyError;

    fn try_from(wire: AddressSetV1) -> Result<Self, BodyError> {
        let cidrs: Vec<Prefix> = wire.cidrs.into_iter().map(decode_prefix).collect::<Result<_, _>>()?;
        Ok(Self {
            cidrs: cidrs.try_into()?,
            description: wire.description,
            owner: wire.owner,
        })
    }
}

impl From<DomainSpec> for DomainV1 {
    fn from(spec: DomainSpec) -> Self {
        let DomainSpec {
            description,
            default_policy,
            ..
        } = spec;
        Self {
            description: description.into(),
            allow: default_policy == DefaultPolicy::Allow,
        }
    }
}

impl TryFrom<DomainV1> for DomainSpec {
    type Error = BodyError;

    fn try_from(wire: DomainV1) -> Result<Self, BodyError> {
        let default_policy = if wire.allow {
            DefaultPolicy::Allow
        } else {
            DefaultPolicy::Deny
        };
        Ok(Self {
            description: wire.description.try_into()?,
            default_policy,
            ..Self::default()
        })
    }
}

impl From<DomainSpec> for DomainV2 {
    fn from(spec: DomainSpec) -> Self {
        let geneve = spec.encapsulation == Encapsulation::Geneve;
        let domain = spec.into();
        Self { domain, geneve }
    }
}

impl TryFrom<DomainV2> for DomainSpec {
    type Error = BodyError;

    fn try_from(wire: DomainV2) -> Result<Self, BodyError> {
        let encapsulation = if wire.geneve {
            Encapsulation::Geneve
        } else {
            Encapsulation::Vxlan
        };
        Ok(Self {
            encapsulation,
            ..wire.domain.try_into()?
        })
    }
}

impl From<NetworkSpec> for NetworkV1 {
    fn from(spec: NetworkSpec) -> Self {
        Self {
            subnets: spec.subnets.into(),
            vni: spec.vni,
            mtu: spec.mtu,
        }
    }
}

impl TryFrom<NetworkV1> for NetworkSpec {
    type Error = BodyError;

    fn try_from(wire: NetworkV1) -> Result<Self, BodyError> {
        if wire.subnets.is_empty() {
            return Err(SpecError::NoSubnet.into());
        }
        Ok(Self {
            provider: None,
            subnets: wire.subnets.try_into()?,
            vni: wire.vni,
            mtu: wire.mtu,
            unknown_unicast: UnknownUnicast::Drop,
            dhcp: None,
            dns: None,
            multicast_rate: None,
            intercept_dns: false,
            router_addresses: Default::default(),
            allocation_ranges: Default::default(),
            allocate_addresses: true,
            unrouted_subnets: Default::default(),
            evpn: None,
            metadata: None,
            owner: None,
            description: Description::default(),
        })
    }
}

impl From<NetworkSpec> for NetworkV2 {
    fn from(spec: NetworkSpec) -> Self {
        let flood = spec.unknown_unicast == UnknownUnicast::Flood;
        let network = spec.into();
        Self { network, flood }
    }
}

impl TryFrom<NetworkV2> for NetworkSpec {
    type Error = BodyError;

    fn try_from(wire: NetworkV2) -> Result<Self, BodyError> {
        let unknown_unicast = match wire.flood {
            true => UnknownUnicast::Flood,
            false => UnknownUnicast::Drop,
        };
        Ok(Self {
            unknown_unicast,
            ..wire.network.try_into()?
        })
    }
}

impl From<EndpointSpec> for EndpointV1 {
    fn from(spec: EndpointSpec) -> Self {
        Self {
            network: spec.network,
            mac: spec.mac.map(Mac::octets),
            addresses: spec.addresses.into(),
            labels: spec.labels.into(),
            allowed_hosts: spec.allowed_hosts.into(),
        }
    }
}

impl TryFrom<EndpointV1> for EndpointSpec {
    type Error = BodyError;

    fn try_from(wire: EndpointV1) -> Result<Self, BodyError> {
        Ok(Self {
            trunk: None,
            hostname: None,
            dhcp: None,
            network: wire.network,
            mac: wire.mac.map(Mac::try_from).transpose()?,
            addresses: wire.addresses.try_into()?,
            labels: wire.labels.try_into()?,
            allowed_addresses: AllowedAddresses::default(),
            allowed_macs: Default::default(),
            port_security: true,
            container: None,
            aliases: Default::default(),
            binding: None,
            metadata: None,
            owner: None,
            allowed_hosts: wire.allowed_hosts.try_into()?,
            description: Description::default(),
        })
    }
}

impl From<EndpointSpec> for EndpointV2 {
    fn from(spec: EndpointSpec) -> Self {
        let allowed = spec.allowed_addresses.iter().map(encode_prefix).collect();
        let endpoint = spec.into();
        Self { endpoint, allowed }
    }
}

impl TryFrom<EndpointV2> for EndpointSpec {
    type Error = BodyError;

    fn try_from(wire: EndpointV2) -> Result<Self, BodyError> {
        let sources = wire.allowed.into_iter().map(|it| decode_prefix(it).map(Source));
        Ok(Self {
            allowed_addresses: sources.collect::<Result<Vec<Source>, ValueError>>()?.try_into()?,
            ..wire.endpoint.try_into()?
        })
    }
}

#[cfg(test)]
mod tests;
