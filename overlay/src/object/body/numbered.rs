//! The extensible encoding: a CBOR map from field numbers to the fields' manifest values.

use std::collections::BTreeMap;

use membership::record::Body;
use minicbor::data::Type;
use minicbor::decode::{Decoder, Error};
use serde_json::{Map, Value};

use super::BodyError;
use crate::object::definition::Field;
use crate::object::policy::Peer;
use crate::object::{Kind, Spec};

/// The body version of this encoding, for every kind.
pub(super) const VERSION: u16 = 4;
/// The cluster version that introduced it.
pub(super) const SINCE: u16 = 3;
/// Bounds the decoder's recursion.
const DEPTH_MAX: usize = 32;

impl Spec {
    /// The lowest cluster version that can read this object, and the field that requires it (`None` if the kind itself
    /// does).
    #[must_use]
    pub fn required_version(&self) -> (u16, Option<&'static str>) {
        let since = self.kind().info().since;
        let newer = fields(self).map(|(field, _)| field).filter(|field| field.since > since);
        let newer = newer.map(|field| (field.since, Some(field.name)));
        let nested = [(7, self.nested_version_7_field()), (8, self.nested_version_8_field())];
        let nested = nested.into_iter().filter(|(_, name)| name.is_some());
        let newest = newer.chain(nested).max_by_key(|(version, _)| *version);
        newest.unwrap_or((since, None))
    }

    fn nested_version_8_field(&self) -> Option<&'static str> {
        match self {
            Self::SecurityPolicy(spec) => spec.rules.all().find_map(|rule| match rule.peer {
                Some(Peer::AddressSets(_)) => Some("addressSets"),
                Some(Peer::DnsNames(_)) => Some("egress.to.dnsNames"),
                _ => None,
            }),
            Self::Network(spec) if spec.dns.as_ref().is_some_and(|dns| !dns.forward.is_all()) => Some("dns.forward"),
            Self::Network(spec) if !spec.evpn.as_ref()?.dhcp_servers.is_empty() => Some("evpn.dhcpServers"),
            Self::Endpoint(spec) if spec.binding.as_ref()?.fixed_node().is_none() => Some("binding without node"),
            Self::Endpoint(spec) if spec.binding.as_ref()?.transparent => Some("binding.transparent"),
            Self::LoadBalancer(spec) if !spec.backends.external.is_empty() => Some("backends.external"),
            Self::LoadBalancer(spec) if spec.backends.weight.is_some() => Some("backends.weight"),
            Self::LoadBalancer(spec) if !spec.backends.topology_keys.is_empty() => Some("backends.topologyKeys"),
            Self::LoadBalancer(spec) => spec.health_check.as_ref()?.version_8_key(),
            Self::Chain(spec) if spec.steps.iter().any(|step| step.is_one_way()) => Some("config.sent or received"),
            _ => None,
        }
    }

    fn nested_version_7_field(&self) -> Option<&'static str> {
        match self {
            Self::Network(spec) => spec.dhcp.as_ref()?.recent_key(),
            Self::SecurityPolicy(spec) => spec.rule_feature(),
            Self::LoadBalancer(spec) if spec.ports.iter().any(|it| it.node_port.is_some()) => Some("ports.nodePort"),
            Self::LoadBalancer(spec) if spec.backends.same_host => Some("backends.sameHost"),
            _ => None,
        }
    }
}

/// The fields that are set, with their values.
fn fields(spec: &Spec) -> impl Iterator<Item = (&'static Field, Value)> {
    let mut values = serde_json::to_value(spec).expect("specs have only string keys");
    spec.kind()
        .info()
        .fields
        .iter()
        .filter_map(move |field| Some((field, values.get_mut(field.name)?.take())))
}

pub(super) fn encode(spec: &Spec) -> Body {
    let numbered: BTreeMap<u16, Value> = fields(spec).map(|(field, value)| (field.number, value)).collect();
    let bytes = minicbor_serde::to_vec(numbered).expect("JSON values serialize into memory");
    Body {
        version: VERSION,
        bytes: bytes.into(),
    }
}

/// An unknown field is an error: ignoring it could change what the object allows.
pub(super) fn decode(kind: Kind, bytes: &[u8]) -> Result<Spec, BodyError> {
    let invalid = |error: &dyn std::error::Error| BodyError::Invalid(error.to_string());
    let mut decoder = Decoder::new(bytes);
    skip(&mut decoder, DEPTH_MAX).map_err(|error| invalid(&error))?;
    if decoder.position() < bytes.len() {
        return Err(BodyError::Trailing(bytes.len() - decoder.position()));
    }
    let numbered: BTreeMap<u16, Value> = minicbor_serde::from_slice(bytes).map_err(|error| invalid(&error))?;
    let mut named = Map::new();
    for (number, value) in numbered {
        let field = kind.info().fields.iter().find(|field| field.number == number);
        named.insert(field.ok_or(BodyError::Field(number))?.name.to_owned(), value);
    }
    Spec::from_value(kind, named.into()).map_err(|error| invalid(&error))
}

/// Skips one value that is nested at most `depth` deep. `minicbor_serde` has no such limit and would overflow the
/// stack.
fn skip(decoder: &mut Decoder<'_>, depth: usize) -> Result<(), Error> {
    let items = match decoder.datatype()? {
        Type::Array | Type::ArrayIndef => decoder.array()?,
        Type::Map | Type::MapIndef => decoder.map()?.map(|pairs| pairs.saturating_mul(2)),
        Type::Tag => None,
        _ => return decoder.skip(),
    };
    let items = items
        .filter(|_| depth > 0)
        .ok_or_else(|| Error::message("unsupported nesting"))?;
    (0..items).try_for_each(|_| skip(decoder, depth - 1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use membership::hlc::Stamp;
    use serde_json::json;

    use super::*;
    use crate::object::body::encode_with_age;

    const ROUTER: &[u8] = b"\xa2\x01\x81\x63lan\x03\x64core";

    #[test]
    fn only_a_new_field_selects_the_numbered_encoding() {
        let router = |value| Spec::from_value(Kind::Router, value).unwrap();
        let plain = router(json!({"networks": ["lan"], "description": ""}));
        assert_eq!((plain.encode().version, plain.required_version()), (1, (1, None)));
        let described = router(json!({"networks": ["lan"], "description": "core"}));
        assert_eq!(described.required_version(), (3, Some("description")));
        assert_eq!((described.encode().version, &*described.encode().bytes), (4, ROUTER));
    }

    #[test]
    fn a_nested_field_of_a_load_balancer_raises_the_version() {
        for (port, backends, field) in [
            (
                json!({"port": 80, "nodePort": 30080}),
                json!({"selector": {}}),
                "ports.nodePort",
            ),
            (
                json!({"port": 80}),
                json!({"selector": {}, "sameHost": true}),
                "backends.sameHost",
            ),
        ] {
            let spec = json!({"addresses": ["10.0.0.9"], "ports": [port], "backends": backends});
            let spec = Spec::from_value(Kind::LoadBalancer, spec).unwrap();
            assert_eq!(spec.required_version(), (7, Some(field)));
        }
    }

    #[test]
    fn every_example_round_trips() {
        let examples = include_str!("../../../../deploy/examples/fields.yaml").replace("#description", "description");
        for document in crate::manifest::parse("fields.yaml", &examples).unwrap() {
            let spec = document.object.spec;
            let mut bodies = vec![encode(&spec), spec.encode()];
            if matches!(spec.kind(), Kind::Network | Kind::Endpoint) {
                bodies.push(encode_with_age(Stamp::default(), &spec));
            }
            for body in bodies {
                assert_eq!(Spec::decode(spec.kind(), &body).as_ref(), Ok(&spec));
            }
        }
    }

    #[test]
    fn fields_have_unique_numbers_and_supported_versions() {
        for kind in Kind::ALL {
            let (schema, fields) = (json!(kind.schema(&mut Vec::new())), kind.info().fields);
            let declared: BTreeSet<&str> = schema["properties"]
                .as_object()
                .unwrap()
                .keys()
                .map(String::as_str)
                .collect();
            let numbered: BTreeMap<u16, &str> = fields.iter().map(|field| (field.number, field.name)).collect();
            assert_eq!(declared, numbered.into_values().collect(), "{kind}");
            let mut versions = fields.iter().map(|field| field.since).chain([kind.info().since]);
            assert!(
                versions.all(|version| membership::wire::Versions::SUPPORTED.supports(version)),
                "{kind}"
            );
        }
    }

    #[test]
    fn unknown_fields_and_damaged_bodies_are_errors() {
        let read = |bytes: &[u8]| decode(Kind::Router, bytes);
        assert_eq!(read(b"\xa2\x01\x81\x63lan\x17\xf5"), Err(BodyError::Field(23)));
        assert_eq!(read(&[ROUTER, b"\0"].concat()), Err(BodyError::Trailing(1)));
        assert!((0..ROUTER.len()).all(|length| read(&ROUTER[..length]).is_err()));
        assert!(read(&[&b"\xa1\x01"[..], &[0x81; 60_000], b"\0"].concat()).is_err());
    }
}
