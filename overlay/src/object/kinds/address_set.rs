//! AddressSet: a named list of prefixes that policy rules share.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use ipnet::IpNet;
use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use crate::object::SpecError;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::object::present::present;
use crate::types::prefix::Prefix;

/// A list of prefixes that rules refer to in `addressSets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddressSetSpec {
    /// Up to 10,000 IPv4 and IPv6 prefixes, which may overlap. An empty list matches nothing.
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Vec<String>)]
    pub cidrs: PrefixSet,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

impl Definition for AddressSetSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "cidrs"),
        Field::new(2, "description"),
        Field::new(3, "owner"),
    ];
    const COLUMNS: &[Column] = &[
        ("PREFIXES", Cell::Count("cidrs")),
        ("DESCRIPTION", Cell::Spec("description")),
    ];
}

/// Distinct prefixes, sorted. Clones share them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Prefix>", into = "Vec<Prefix>")]
pub struct PrefixSet(Arc<Vec<Prefix>>);

impl PrefixSet {
    pub const MAX: usize = 10_000;

    /// Whether one of the prefixes contains the address.
    #[must_use]
    pub fn covers(&self, address: IpAddr) -> bool {
        std::iter::successors(Some(IpNet::from(address)), IpNet::supernet)
            .any(|covering| self.binary_search_by_key(&covering, |prefix| prefix.net()).is_ok())
    }
}

impl Deref for PrefixSet {
    type Target = [Prefix];

    fn deref(&self) -> &[Prefix] {
        &self.0
    }
}

impl TryFrom<Vec<Prefix>> for PrefixSet {
    type Error = SpecError;

    // Published lists often repeat a prefix, so that is no error.
    fn try_from(given: Vec<Prefix>) -> Result<Self, SpecError> {
        let distinct = BTreeSet::from_iter(given);
        SpecError::limit("prefixes", Self::MAX, distinct.len())?;
        Ok(Self(Vec::from_iter(distinct).into()))
    }
}

impl From<PrefixSet> for Vec<Prefix> {
    fn from(set: PrefixSet) -> Self {
        set.to_vec()
    }
}
