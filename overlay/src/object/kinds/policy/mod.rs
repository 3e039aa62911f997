//! SecurityPolicy: ordered rules for the connections of the endpoints that it applies to.

mod cidrs;
mod dns_names;
mod error;
mod ports;
mod rule;
mod selector;
mod selector_index;

use std::sync::Arc;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use self::rule::{Egress, Ingress};
use super::domain::Description;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::object::present::{optional, present};
use crate::object::{Kind, SpecError};

pub use cidrs::Cidrs;
pub use dns_names::DnsNames;
pub use error::PolicyError;
pub use ports::{PortRange, Ports};
pub use rule::{Action, Peer, Rule, Traffic};
pub use selector::{Requirement, Requirements, Selector, Test, Values};
pub(crate) use selector_index::SelectorIndex;

/// The name of the policy that denies everything during a large apply. It sorts first among those of the highest
/// priority.
pub const FENCE: &str = "0-apply-in-progress";

/// The content of a SecurityPolicy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Raw", into = "Raw")]
pub struct SecurityPolicySpec {
    /// Policies with a higher priority are evaluated first, and equal ones in name order.
    pub priority: u16,
    /// Only an admin may change the policy, and it is evaluated before all unprotected ones.
    pub protected: bool,
    /// Selects the endpoints that the policy applies to.
    pub applies_to: Selector,
    pub rules: Rules,
    /// A free-form description.
    pub description: Description,
    /// The tool or team that manages the policy.
    pub owner: Option<Label>,
}

impl Definition for SecurityPolicySpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "priority"),
        Field::new(2, "appliesTo"),
        Field::new(3, "ingress"),
        Field::new(4, "egress"),
        Field::new(5, "description").since(7),
        Field::new(6, "protected").since(7),
        Field::new(7, "owner").since(7),
    ];
    const COLUMNS: &[Column] = &[
        ("PRIORITY", Cell::Spec("priority")),
        ("APPLIES TO", Cell::Selector("appliesTo")),
        ("INGRESS", Cell::Count("ingress")),
        ("EGRESS", Cell::Count("egress")),
        ("PROTECTED", Cell::Spec("protected")),
    ];

    fn references(&self) -> Vec<(Kind, &Label)> {
        let sets = self.rules.all().flat_map(Rule::address_sets);
        sets.map(|name| (Kind::AddressSet, name)).collect()
    }
}

impl SecurityPolicySpec {
    /// The default priority.
    pub const PRIORITY: u16 = 1000;

    /// A part of a rule that needs cluster version 7, if the policy has one.
    pub(crate) fn rule_feature(&self) -> Option<&'static str> {
        let find = |rules: &[Rule], action, except| {
            rules.iter().find_map(|rule| match (rule.action, &rule.peer) {
                (Action::Reject, _) => Some(action),
                (_, Some(Peer::Cidrs(cidrs))) if !cidrs.except().is_empty() => Some(except),
                _ => None,
            })
        };
        find(self.rules.ingress(), "ingress.action", "ingress.from.except")
            .or_else(|| find(self.rules.egress(), "egress.action", "egress.to.except"))
    }
}

/// Up to 256 rules in total, each list in evaluation order. Clones share the lists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules {
    ingress: Arc<[Rule]>,
    egress: Arc<[Rule]>,
}

impl Rules {
    pub const MAX: usize = 256;

    /// Fails if the two lists together exceed [`Self::MAX`].
    pub fn new(ingress: Vec<Rule>, egress: Vec<Rule>) -> Result<Self, PolicyError> {
        match ingress.len() + egress.len() {
            0..=Self::MAX => Ok(Self {
                ingress: ingress.into(),
                egress: egress.into(),
            }),
            given => Err(PolicyError::Rules(given)),
        }
    }

    /// The rules for connections to the selected endpoints.
    #[must_use]
    pub fn ingress(&self) -> &[Rule] {
        &self.ingress
    }

    /// The rules for connections from the selected endpoints.
    #[must_use]
    pub fn egress(&self) -> &[Rule] {
        &self.egress
    }

    /// The rules of both directions.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Rule> {
        self.ingress.iter().chain(&*self.egress)
    }
}

/// Stateful firewall rules for selected endpoints.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Raw {
    /// From 0 to 65535; 1000 if unset. Higher priorities are evaluated first, equal ones in name order.
    #[serde(default, deserialize_with = "optional")]
    #[schema(value_type = u16)]
    priority: Option<u64>,
    /// If true, only an admin may write or delete the policy, and it is evaluated before all unprotected ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    protected: bool,
    /// Selects the endpoints that the policy applies to; `{}` selects all.
    #[serde(deserialize_with = "present")]
    applies_to: Selector,
    /// Rules for connections to the selected endpoints, evaluated in order.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<rule::Raw>)]
    ingress: Vec<Ingress>,
    /// Rules for connections from the selected endpoints, evaluated in order.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<rule::Raw>)]
    egress: Vec<Egress>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    owner: Option<Label>,
}

impl TryFrom<Raw> for SecurityPolicySpec {
    type Error = SpecError;

    fn try_from(raw: Raw) -> Result<Self, SpecError> {
        let priority = raw.priority.unwrap_or_else(|| Self::PRIORITY.into());
        let ingress = raw.ingress.into_iter().map(|Ingress(rule)| rule).collect();
        let egress = raw.egress.into_iter().map(|Egress(rule)| rule).collect();
        Ok(Self {
            priority: u16::try_from(priority).map_err(|_| PolicyError::Priority(priority))?,
            protected: raw.protected,
            applies_to: raw.applies_to,
            rules: Rules::new(ingress, egress)?,
            description: raw.description,
            owner: raw.owner,
        })
    }
}

impl From<SecurityPolicySpec> for Raw {
    fn from(spec: SecurityPolicySpec) -> Self {
        Self {
            priority: Some(spec.priority.into()),
            protected: spec.protected,
            applies_to: spec.applies_to,
            ingress: spec.rules.ingress.iter().cloned().map(Ingress).collect(),
            egress: spec.rules.egress.iter().cloned().map(Egress).collect(),
            description: spec.description,
            owner: spec.owner,
        }
    }
}

impl PartialSchema for SecurityPolicySpec {
    fn schema() -> RefOr<Schema> {
        Raw::schema()
    }
}

impl ToSchema for SecurityPolicySpec {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        Raw::schemas(schemas);
    }
}
