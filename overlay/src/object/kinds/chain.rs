//! Chain: functions and appliances in the path of selected endpoints.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use super::function::FunctionSpec;
use super::policy::Selector;
use crate::function::{BUILTIN, FunctionManifest, Settings};
use crate::object::Kind;
use crate::object::bounded::Bounded;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::object::present::present;
use crate::types::quantity;

/// Maximum number of chain steps per endpoint and direction.
pub const STEPS_MAX: usize = 8;

/// Steers the traffic of selected endpoints through functions and appliances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ChainSpec {
    /// If true, only an admin may write or delete the chain and what it uses, and it comes before all unprotected ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// Selects the endpoints whose traffic passes through the chain.
    #[serde(deserialize_with = "present")]
    pub applies_to: Selector,
    /// The direction of the connections to steer, as seen from the endpoint; both if unset.
    #[serde(default)]
    pub direction: ChainDirection,
    /// The steps, in order from initiator to responder.
    #[schema(value_type = Vec<ChainStep>)]
    pub steps: Bounded<ChainStep, STEPS_MAX>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

/// The connections that a chain applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChainDirection {
    /// Connections that the endpoint accepts.
    Ingress,
    /// Connections that the endpoint opens.
    Egress,
    /// Connections in both directions.
    #[default]
    Both,
}

/// A function or an appliance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ChainStep {
    /// A Function of the domain, or `builtin/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub function: Option<FunctionName>,
    /// The function's configuration.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    #[schema(value_type = Object)]
    pub config: Settings,
    /// The endpoint that receives the packets that the function mirrors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub mirror_to: Option<Label>,
    /// The function's time limit per packet; 100us if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub time_budget: Option<TimeBudget>,
    /// A transparent L2 device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub appliance: Option<Appliance>,
    /// What happens to packets while the step cannot run; closed if unset.
    #[serde(default)]
    pub fail_mode: StepFailMode,
}

/// What happens to packets while a step cannot run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum StepFailMode {
    /// Packets are dropped.
    #[default]
    Closed,
    /// Packets skip the step.
    Open,
}

/// A transparent L2 appliance. Each instance is a workload that bridges two endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Appliance {
    /// The instances over which connections are spread.
    #[schema(value_type = Vec<ApplianceInstance>)]
    pub instances: Bounded<ApplianceInstance, 8>,
    /// Whether instances are probed; true if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_check: Option<bool>,
}

/// One instance of an appliance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplianceInstance {
    /// The endpoint that faces initiators.
    #[serde(rename = "in")]
    #[schema(value_type = String)]
    pub input: Label,
    /// The endpoint that faces responders.
    #[schema(value_type = String)]
    pub out: Label,
}

/// A step's `function`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum FunctionName {
    /// A bundled function.
    Builtin(&'static FunctionManifest),
    /// A Function object.
    Pushed(Label),
}

/// A function's time limit per packet, in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TimeBudget(pub(crate) u32);

impl Definition for ChainSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "appliesTo"),
        Field::new(2, "direction"),
        Field::new(3, "steps"),
        Field::new(4, "description"),
        Field::new(5, "protected").since(7),
        Field::new(6, "owner").since(7),
    ];
    const COLUMNS: &[Column] = &[
        ("APPLIES TO", Cell::Selector("appliesTo")),
        ("DIRECTION", Cell::Spec("direction")),
        ("STEPS", Cell::Count("steps")),
        ("PROTECTED", Cell::Spec("protected")),
    ];

    fn references(&self) -> Vec<(Kind, &Label)> {
        let functions = self.steps.iter().filter_map(|step| match &step.function {
            Some(FunctionName::Pushed(name)) => Some((Kind::Function, name)),
            _ => None,
        });
        functions
            .chain(self.targets().map(|name| (Kind::Endpoint, name)))
            .collect()
    }
}

impl ChainSpec {
    /// Rewrites the steps' settings in canonical form. Invalid settings are left for admission to reject.
    pub(crate) fn normalize(&mut self, functions: &BTreeMap<Label, FunctionSpec>) {
        for step in self.steps.iter_mut() {
            if let Some((manifest, _)) = step.function.as_ref().and_then(|it| it.resolve(functions)) {
                manifest.normalize(&mut step.config);
            }
        }
    }

    /// The endpoints that the chain sends packets to: appliance ports and mirror targets.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Label> {
        self.steps
            .iter()
            .flat_map(|step| step.appliance_ports().chain(&step.mirror_to))
    }
}

impl ChainStep {
    /// The function's name, or `appliance`.
    #[must_use]
    pub fn name(&self) -> String {
        self.function
            .as_ref()
            .map_or_else(|| "appliance".into(), ToString::to_string)
    }

    /// Whether it restricts a bundled function to one packet direction.
    pub(crate) fn is_one_way(&self) -> bool {
        matches!(self.function, Some(FunctionName::Builtin(_)))
            && ["sent", "received"].iter().any(|key| self.config.contains_key(*key))
    }

    pub(crate) fn appliance_ports(&self) -> impl Iterator<Item = &Label> {
        self.appliance
            .iter()
            .flat_map(|it| it.instances.iter())
            .flat_map(|it| [&it.input, &it.out])
    }
}

impl FunctionName {
    /// Returns the function's manifest, and its Function object unless it is bundled.
    pub(crate) fn resolve<'a>(
        &self,
        functions: &'a BTreeMap<Label, FunctionSpec>,
    ) -> Option<(&'a FunctionManifest, Option<&'a FunctionSpec>)> {
        match self {
            Self::Builtin(manifest) => Some((manifest, None)),
            Self::Pushed(name) => functions.get(name).map(|spec| (&spec.manifest, Some(spec))),
        }
    }
}

impl fmt::Display for FunctionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Builtin(manifest) => write!(f, "builtin/{}", manifest.name),
            Self::Pushed(name) => name.fmt(f),
        }
    }
}

impl TryFrom<String> for FunctionName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let Some(name) = text.strip_prefix("builtin/") else {
            return text.parse().map(Self::Pushed).map_err(|error| error.to_string());
        };
        BUILTIN
            .iter()
            .find(|it| it.name.as_str() == name)
            .map(Self::Builtin)
            .ok_or_else(|| {
                format!(
                    "there is no bundled function {name:?}; there are {}",
                    BUILTIN.each_ref().map(|it| it.name.as_str()).join(", ")
                )
            })
    }
}

impl From<FunctionName> for String {
    fn from(name: FunctionName) -> Self {
        name.to_string()
    }
}

impl TryFrom<String> for TimeBudget {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match quantity::duration(&text).map(|time| time.as_nanos()) {
            Some(time @ 100..=10_000_000) => Ok(Self(time as u32)),
            _ => Err(format!("expected a time from 100ns to 10ms, not {text:?}")),
        }
    }
}

impl From<TimeBudget> for String {
    fn from(budget: TimeBudget) -> Self {
        humantime::format_duration(Duration::from_nanos(budget.0.into())).to_string()
    }
}
