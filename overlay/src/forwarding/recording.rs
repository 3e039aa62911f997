//! What a host needs to name the ends of the connections that it records.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Identity;
use crate::object::endpoint::Labels;
use crate::types::name::EndpointName;

/// The workloads of a domain that keeps a traffic history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recording {
    /// In a [`super::Change`], only the recompiled ones.
    pub endpoints: BTreeMap<EndpointName, RecordedEndpoint>,
    /// The labels of the machines on provider and EVPN networks.
    pub machines: BTreeMap<Identity, Labels>,
}

/// An attached endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedEndpoint {
    pub identity: Identity,
    pub labels: Labels,
    pub addresses: Box<[IpAddr]>,
}
