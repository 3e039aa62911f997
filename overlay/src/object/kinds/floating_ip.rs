//! FloatingIP: one-to-one NAT between an external address and an endpoint.

use std::net::IpAddr;

use membership::id::Label;
use serde::{Deserialize, Serialize};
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
    /// The external address.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The endpoint; without one the address is only reserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub endpoint: Option<Label>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
}

impl Definition for FloatingIPSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "gateway"),
        Field::new(2, "address"),
        Field::new(3, "endpoint"),
        Field::new(4, "description"),
    ];
    const COLUMNS: &[Column] = &[
        ("GATEWAY", Cell::Spec("gateway")),
        ("ADDRESS", Cell::Spec("address")),
        ("ENDPOINT", Cell::Spec("endpoint")),
    ];

    // The endpoint is not a reference: deleting a workload must not release its public address.
    fn references(&self) -> Vec<(Kind, &Label)> {
        vec![(Kind::Gateway, &self.gateway)]
    }
}
