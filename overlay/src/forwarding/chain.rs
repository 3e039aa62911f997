//! The chains of a domain, resolved.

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
    /// Identifies its flow state. It survives changes of the configuration and of other steps.
    pub id: u32,
    /// Changes with the configuration, and is never 0.
    pub revision: u32,
    /// Packets skip it while it cannot run.
    pub fails_open: bool,
    /// What it does.
    pub action: StepAction,
}

/// What a step does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepAction {
    /// It calls a function.
    Function(Box<Call>),
    /// It steers packets through an appliance.
    Appliance {
        /// The attached instances.
        instances: Vec<Instance>,
        /// Whether they are probed.
        checked: bool,
    },
    /// It cannot run, and a condition says why.
    Unavailable,
}

/// A function with its configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// What the function declares.
    pub manifest: FunctionManifest,
    /// Its package, unless it is bundled.
    pub package: Option<FunctionSpec>,
    /// The content of its configuration maps.
    pub config: Config,
    /// Nanoseconds per packet.
    pub budget: u32,
    /// The station that receives copies.
    pub mirror: Option<(Vni, Mac)>,
}

/// An instance of an appliance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The name of its endpoint `in`.
    pub name: Label,
    /// A hash of that, never 0.
    pub id: u32,
    /// The stations of `in` and `out`.
    pub ports: [(Vni, Mac); 2],
}

/// A port's part in chains.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortChains {
    /// The chains of its ingress and of its egress connections, in order.
    pub selected_by: [Vec<Label>; 2],
    /// It belongs to an appliance.
    pub appliance: bool,
    /// It receives mirrored packets.
    pub mirror: bool,
}

/// A step's state of one connection, on its way to another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TrackedStep {
    /// The tuple as the endpoint sends it, and the step's ID.
    pub key: ((IpAddr, IpAddr, u32, u32), u32),
    /// The tuple of its conntrack entry.
    pub connection: (IpAddr, IpAddr, u32, u32),
    /// The revision that is done with it.
    pub done: u32,
    /// The state.
    pub data: [u64; 4],
}
