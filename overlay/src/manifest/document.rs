//! Turns the tree of one document into an object.

use ipnet::IpNet;
use membership::id::Label;
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};

use super::Cause;
use super::error::Failure;
use super::tree::Node;
use super::typed::Typed;
use crate::object::{DomainSpec, Kind, Object, Spec, kind_table};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Head {
    kind: String,
    domain: Option<Label>,
    name: Label,
    version: Option<String>,
    #[serde(rename = "spec", default)]
    _spec: IgnoredAny,
    #[serde(rename = "status", default)]
    _status: IgnoredAny,
}

/// Parses a document into its object and its optional expected version.
pub(super) fn object(node: &Node) -> Result<(Object, Option<String>), Failure> {
    if node.entries().is_none() || node.get("apiVersion").or(node.get("metadata")).is_some() {
        return Err(Failure::custom(
            "expected a document with the fields kind, domain, name and spec, and no apiVersion or metadata",
        ));
    }
    let at = |key, failure: Failure| failure.within(key, node.get(key).unwrap_or(node).line);
    let Head {
        kind,
        domain,
        name,
        version,
        ..
    } = Head::deserialize(Typed::new(node, ""))?;
    let kind: Kind = kind
        .parse()
        .map_err(|error| at("kind", Cause::UnknownKind(error).into()))?;
    let domain = match (kind, domain) {
        (Kind::Domain, Some(other)) if other != name => {
            return Err(at("domain", Cause::DomainOfDomain(name.to_string()).into()));
        }
        (Kind::Domain, _) => name.clone(),
        (_, domain) => domain.ok_or(Cause::Missing("domain"))?,
    };
    let mut spec = match node.get("spec").filter(|it| !it.is_null()) {
        Some(node) => spec(kind, Typed::new(node, domain.as_str())).map_err(|failure| at("spec", failure))?,
        None if kind == Kind::Domain => Spec::Domain(DomainSpec::default()),
        None => return Err(Cause::Missing("spec").into()),
    };
    if let Spec::Chain(chain) = &mut spec {
        chain.normalize(&Default::default());
    }
    Ok((Object { domain, name, spec }, version))
}

/// The entries of `spec.addresses` that were written with their subnet's prefix length.
pub(super) fn prefix_lengths(node: &Node) -> Vec<IpNet> {
    let items = node
        .get("spec")
        .and_then(|it| it.get("addresses"))
        .map_or(&[][..], Node::items);
    let texts = items.iter().filter_map(Node::text).flat_map(|text| text.split(','));
    texts
        .filter_map(|text| text.trim().parse().ok())
        .filter(|it: &IpNet| it.prefix_len() < it.max_prefix_len())
        .collect()
}

fn spec(kind: Kind, node: Typed<'_>) -> Result<Spec, Failure> {
    macro_rules! parse {
        ($($kind:ident($spec:ident) in $field:ident: $collection:ident $row:tt)+) => {
            match kind {
                $(Kind::$kind => Deserialize::deserialize(node).map(Spec::$kind),)+
            }
        };
    }
    kind_table!(parse)
}
