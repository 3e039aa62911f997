//! FloatingIP: one-to-one NAT between an external address and an endpoint.

use std::net::{IpAddr, Ipv4Addr};

use membership::id::Label;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use crate::object::Kind;
use crate::object::definition::{Cell, Column, Definition, Field};

/// Maps an external address to an endpoint (1:1 NAT).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FloatingIPSpec {
    /// The gateway whose pool has the address.
    #[schema(value_type = String)]
    pub gateway: Label,
    /// The external address. If unset, a free one is chosen from the gateway's pool, and kept from then on.
    #[serde(
        default = "unset",
        deserialize_with = "specified",
        skip_serializing_if = "IpAddr::is_unspecified"
    )]
    #[schema(value_type = String, required = false)]
    pub address: IpAddr,
    /// The endpoint. Without it or `innerAddress`, the address is only reserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub endpoint: Option<Label>,
    /// In place of `endpoint`: an address in the domain, such as a virtual one that endpoints share. The floating IP
    /// follows the endpoint that holds it, or leads to the load balancers that have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub inner_address: Option<IpAddr>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

/// Stands for an omitted address until admission has chosen one.
fn unset() -> IpAddr {
    Ipv4Addr::UNSPECIFIED.into()
}

fn specified<'de, D: Deserializer<'de>>(deserializer: D) -> Result<IpAddr, D::Error> {
    match IpAddr::deserialize(deserializer)? {
        address if address.is_unspecified() => Err(D::Error::custom(format!(
            "{address} is not a usable address; leave the field out to get a free one"
        ))),
        address => Ok(address),
    }
}

impl Definition for FloatingIPSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "gateway"),
        Field::new(2, "address"),
        Field::new(3, "endpoint"),
        Field::new(4, "description"),
        Field::new(5, "innerAddress").since(7),
        Field::new(6, "owner").since(7),
    ];
    const COLUMNS: &[Column] = &[
        ("GATEWAY", Cell::Spec("gateway")),
        ("ADDRESS", Cell::Spec("address")),
        ("ENDPOINT", Cell::Spec("endpoint")),
        ("INNER ADDRESS", Cell::Spec("innerAddress")),
    ];

    // The endpoint is not a reference: deleting a workload must not release its public address.
    fn references(&self) -> Vec<(Kind, &Label)> {
        vec![(Kind::Gateway, &self.gateway)]
    }
}
