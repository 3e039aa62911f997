//! Packages and the status of chains.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/packages`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Push {
    /// The Function's domain.
    #[schema(pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
    pub domain: String,
    /// Its name.
    #[schema(pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
    pub name: String,
    /// The signed package, in base64.
    #[schema(format = Byte)]
    pub package: String,
}

/// A step of a chain, summed over the hosts that answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepStatus {
    /// The function's name, or `appliance`.
    pub name: String,
    /// Packets that reached the step.
    pub packets: u64,
    /// Packets that the step dropped.
    pub drops: u64,
    /// Packets for which the step failed, so that its fail mode applied.
    pub failures: u64,
    /// The mean processing time of the sampled packets.
    pub nanoseconds: u64,
    /// The function's own counters.
    pub counters: BTreeMap<String, u64>,
    /// For each appliance instance, keyed by its `in` endpoint: whether all hosts find it healthy.
    pub instances: BTreeMap<String, bool>,
}
