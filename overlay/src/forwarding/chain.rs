//! A domain's compiled chains.

use std::collections::BTreeMap;
use std::net::IpAddr;

use membership::id::Label;
use serde::{Deserialize, Serialize};

use crate::function::{Config, FunctionManifest};
use crate::object::FunctionSpec;
use crate::types::name::{Mac, Vni};

/// The steps of each chain.
pub type Chains = BTreeMap<Label, Vec<Step>>;

/// A step of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The function's name, or `appliance`.
    pub name: String,
    /// Identifies the step's flow state. Stable across changes of its configuration and of other steps.
    pub id: u32,
    /// Changes with the configuration, and is never 0.
    pub revision: u32,
    /// Whether packets skip the step while it cannot run.
    pub fails_open: bool,
    pub action: StepAction,
}

/// What a step does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepAction {
    /// Calls a function.
    Function(Box<Call>),
    /// Steers packets through an appliance.
    Appliance {
        /// The attached instances.
        instances: Vec<Instance>,
        /// Whether the instances are health-checked.
        checked: bool,
    },
    /// The step cannot run. A condition on the chain gives the reason.
    Unavailable,
}

/// A function with its configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub manifest: FunctionManifest,
    /// Its package, unless it is bundled.
    pub package: Option<FunctionSpec>,
    /// The content of its configuration maps.
    pub config: Config,
    /// The time limit per packet, in nanoseconds.
    pub budget: u32,
    /// The FDB key of the mirror target.
    pub mirror: Option<(Vni, Mac)>,
}

/// An instance of an appliance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The name of the instance's `in` endpoint.
    pub name: Label,
    /// A hash of `name`, never 0.
    pub id: u32,
    /// The FDB keys of the `in` and `out` endpoints.
    pub ports: [(Vni, Mac); 2],
}

/// A port's role in chains.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortChains {
    /// The chains for the port's ingress and egress connections, in order.
    pub selected_by: [Vec<Label>; 2],
    /// Whether the port belongs to an appliance.
    pub appliance: bool,
    /// Whether the port receives mirrored packets.
    pub mirror: bool,
}

/// A step's state for one connection, as transferred when the endpoint migrates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TrackedStep {
    /// The tuple as the endpoint sends it, and the step's ID.
    pub key: ((IpAddr, IpAddr, u32, u32), u32),
    /// The tuple of its conntrack entry.
    pub connection: (IpAddr, IpAddr, u32, u32),
    /// The step revision that has finished inspecting the connection.
    pub done: u32,
    /// The function's flow state.
    pub data: [u64; 4],
}
