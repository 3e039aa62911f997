//! Label selectors for endpoints. As in Kubernetes, an empty selector selects every endpoint. There is no null
//! selector.

use std::collections::BTreeSet;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PolicyError;
use crate::object::SpecError;
use crate::object::kinds::endpoint::{LabelKey, LabelValue, Labels};
use crate::object::present::{optional, present};

/// Selects the endpoints that meet all of these conditions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Selector {
    /// Labels that the endpoint must have.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Labels::is_empty")]
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub match_labels: Labels,
    /// Set-based label requirements.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Requirements::is_empty"
    )]
    #[schema(value_type = Vec<Raw>)]
    pub match_expressions: Requirements,
}

impl Selector {
    /// Whether an endpoint with these labels matches.
    #[must_use]
    pub fn selects(&self, labels: &Labels) -> bool {
        let equal = self
            .match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value));
        equal
            && self
                .match_expressions
                .iter()
                .all(|requirement| requirement.holds(labels))
    }

    /// Whether the selector has no conditions, and so matches every endpoint.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.match_labels.is_empty() && self.match_expressions.is_empty()
    }
}

/// Up to 32 requirements, sorted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<Requirement>", into = "Vec<Requirement>")]
pub struct Requirements(BTreeSet<Requirement>);

impl Requirements {
    pub const MAX: usize = 32;

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Deref for Requirements {
    type Target = BTreeSet<Requirement>;

    fn deref(&self) -> &BTreeSet<Requirement> {
        &self.0
    }
}

impl TryFrom<Vec<Requirement>> for Requirements {
    type Error = SpecError;

    fn try_from(given: Vec<Requirement>) -> Result<Self, SpecError> {
        SpecError::limit("requirements", Self::MAX, given.len())?;
        Ok(Self(given.into_iter().collect()))
    }
}

impl From<Requirements> for Vec<Requirement> {
    fn from(requirements: Requirements) -> Self {
        requirements.0.into_iter().collect()
    }
}

/// A condition on one label.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Raw", into = "Raw")]
pub struct Requirement {
    pub key: LabelKey,
    pub test: Test,
}

/// A requirement's operator and values. As in Kubernetes, an endpoint without the label passes `NotIn`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Test {
    /// The label has one of these values.
    In(Values),
    /// The label is absent or has none of these values.
    NotIn(Values),
    Exists,
    DoesNotExist,
}

impl Requirement {
    /// Whether the labels satisfy the requirement.
    #[must_use]
    pub fn holds(&self, labels: &Labels) -> bool {
        match (&self.test, labels.get(self.key.as_str())) {
            (Test::In(values), Some(value)) => values.contains(value),
            (Test::NotIn(values), Some(value)) => !values.contains(value),
            (Test::Exists, Some(_)) | (Test::NotIn(_) | Test::DoesNotExist, None) => true,
            (Test::DoesNotExist, Some(_)) | (Test::In(_) | Test::Exists, None) => false,
        }
    }
}

/// 1 to 64 label values, sorted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Values(BTreeSet<LabelValue>);

impl Values {
    pub const MAX: usize = 64;

    /// Validates a list of values, which must not be empty. `operator` is used in the error message.
    pub(in crate::object) fn new(operator: &'static str, given: Vec<LabelValue>) -> Result<Self, SpecError> {
        SpecError::limit("values", Self::MAX, given.len())?;
        if given.is_empty() {
            return Err(PolicyError::NoValues(operator).into());
        }
        Ok(Self(given.into_iter().collect()))
    }
}

impl Deref for Values {
    type Target = BTreeSet<LabelValue>;

    fn deref(&self) -> &BTreeSet<LabelValue> {
        &self.0
    }
}

/// A label requirement.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Requirement)]
#[serde(deny_unknown_fields)]
struct Raw {
    /// The label key.
    #[schema(value_type = String)]
    key: LabelKey,
    /// How the label is tested.
    operator: Operator,
    /// The label values; required for In and NotIn, not allowed otherwise.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>)]
    values: Option<Vec<LabelValue>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl Operator {
    fn as_str(self) -> &'static str {
        match self {
            Self::In => "In",
            Self::NotIn => "NotIn",
            Self::Exists => "Exists",
            Self::DoesNotExist => "DoesNotExist",
        }
    }
}

impl TryFrom<Raw> for Requirement {
    type Error = SpecError;

    fn try_from(raw: Raw) -> Result<Self, SpecError> {
        let Raw { key, operator, values } = raw;
        let values = values.unwrap_or_default();
        let test = match operator {
            Operator::In => Test::In(Values::new(operator.as_str(), values)?),
            Operator::NotIn => Test::NotIn(Values::new(operator.as_str(), values)?),
            Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
                return Err(PolicyError::Values(operator.as_str()).into());
            }
            Operator::Exists => Test::Exists,
            Operator::DoesNotExist => Test::DoesNotExist,
        };
        Ok(Self { key, test })
    }
}

impl From<Requirement> for Raw {
    fn from(requirement: Requirement) -> Self {
        let list = |values: Values| Some(values.0.into_iter().collect());
        let (operator, values) = match requirement.test {
            Test::In(values) => (Operator::In, list(values)),
            Test::NotIn(values) => (Operator::NotIn, list(values)),
            Test::Exists => (Operator::Exists, None),
            Test::DoesNotExist => (Operator::DoesNotExist, None),
        };
        let key = requirement.key;
        Self { key, operator, values }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selects(selector: &str, labels: &str) -> bool {
        let selector: Selector = serde_norway::from_str(selector).unwrap();
        selector.selects(&serde_norway::from_str(labels).unwrap())
    }

    #[test]
    fn selectors_select_as_in_kubernetes() {
        let table = [
            ("{}", "{}", true),
            ("{}", "{app: web}", true),
            ("matchLabels: {app: web}", "{app: web, tier: x}", true),
            ("matchLabels: {app: web}", "{app: db}", false),
            ("matchLabels: {app: web}", "{}", false),
            ("matchLabels: {app: web, tier: x}", "{app: web}", false),
            ("matchLabels: {app: ''}", "{app: ''}", true),
            (
                "matchExpressions: [{key: app, operator: In, values: [web, db]}]",
                "{app: db}",
                true,
            ),
            (
                "matchExpressions: [{key: app, operator: In, values: [web]}]",
                "{app: db}",
                false,
            ),
            (
                "matchExpressions: [{key: app, operator: In, values: [web]}]",
                "{}",
                false,
            ),
            (
                "matchExpressions: [{key: app, operator: NotIn, values: [web]}]",
                "{app: web}",
                false,
            ),
            (
                "matchExpressions: [{key: app, operator: NotIn, values: [web]}]",
                "{app: db}",
                true,
            ),
            (
                "matchExpressions: [{key: app, operator: NotIn, values: [web]}]",
                "{}",
                true,
            ),
            ("matchExpressions: [{key: app, operator: Exists}]", "{app: ''}", true),
            ("matchExpressions: [{key: app, operator: Exists}]", "{}", false),
            (
                "matchExpressions: [{key: app, operator: DoesNotExist}]",
                "{app: ''}",
                false,
            ),
            ("matchExpressions: [{key: app, operator: DoesNotExist}]", "{}", true),
            (
                "{matchLabels: {app: web}, matchExpressions: [{key: old, operator: DoesNotExist}]}",
                "{app: web}",
                true,
            ),
            (
                "{matchLabels: {app: web}, matchExpressions: [{key: old, operator: DoesNotExist}]}",
                "{app: web, old: y}",
                false,
            ),
        ];
        for (selector, labels, expected) in table {
            assert_eq!(selects(selector, labels), expected, "{selector} of {labels}");
        }
    }

    #[test]
    fn ambiguous_and_malformed_selectors_are_rejected() {
        let table = [
            ("matchLabels:", "it is empty"),
            ("matchExpressions:", "it is empty"),
            (
                "matchExpressions: [{key: a, operator: In}]",
                "In needs at least one value",
            ),
            (
                "matchExpressions: [{key: a, operator: NotIn, values: []}]",
                "NotIn needs at least one value",
            ),
            ("matchExpressions: [{key: a, operator: NotIn, values: }]", "it is empty"),
            (
                "matchExpressions: [{key: a, operator: Exists, values: [x]}]",
                "Exists has no values",
            ),
            ("matchExpressions: [{key: a, operator: Is}]", "unknown variant `Is`"),
            ("matchExpressions: [{key: -a, operator: Exists}]", "a label's key is"),
            (
                "matchExpressions: [{key: a, operator: In, values: ['a b']}]",
                "a label's value is",
            ),
            ("matchLabel: {a: b}", "unknown field `matchLabel`"),
        ];
        for (text, part) in table {
            let error = serde_norway::from_str::<Selector>(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
