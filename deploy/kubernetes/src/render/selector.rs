//! Builds Fabric's label selectors.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use serde::Serialize;

use crate::names;
use crate::pod::Labels;

/// The number of values that a requirement may have.
pub(super) const VALUES_MAX: usize = 64;

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Selector {
    match_labels: Labels,
    match_expressions: Vec<LabelSelectorRequirement>,
}

impl Selector {
    /// Translates a selector for pods. The result is not restricted to pods yet.
    pub(super) fn new(pods: Option<&LabelSelector>) -> Self {
        let pods = pods.cloned().unwrap_or_default();
        let labels = pods.match_labels.into_iter().flatten();
        let mut match_expressions = pods.match_expressions.unwrap_or_default();
        match_expressions
            .iter_mut()
            .for_each(|it| it.key = names::label_key(&it.key));
        Self {
            match_labels: labels.map(|(key, value)| (names::label_key(&key), value)).collect(),
            match_expressions,
        }
    }

    pub(super) fn with(mut self, key: &str, value: &str) -> Self {
        self.match_labels.insert(key.into(), value.into());
        self
    }

    pub(super) fn having(self, key: &str) -> Self {
        self.requiring(key, "Exists", None)
    }

    pub(super) fn among(self, key: &str, values: &[String]) -> Self {
        self.requiring(key, "In", Some(values.to_vec()))
    }

    pub(super) fn into_keys(self) -> impl Iterator<Item = String> {
        self.match_labels
            .into_keys()
            .chain(self.match_expressions.into_iter().map(|it| it.key))
    }

    fn requiring(mut self, key: &str, operator: &str, values: Option<Vec<String>>) -> Self {
        let (key, operator) = (key.into(), operator.into());
        self.match_expressions
            .push(LabelSelectorRequirement { key, operator, values });
        self
    }
}
