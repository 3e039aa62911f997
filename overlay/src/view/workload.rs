//! The facts that a host publishes about a workload besides its attachment: bindings, standby ports and learned
//! addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use membership::hlc::Stamp;
use membership::id::{NodeId, Scope};
use membership::record::{Fact, Key};
use membership::replica::Replica;
use serde::{Deserialize, Serialize};

use super::View;
use super::cluster::Cluster;
use super::fact::{Binding, Content, FactError, FactKind};
pub use crate::compat::view_workload::*;
use crate::types::name::EndpointName;

/// The cluster version that introduced these facts, shared addresses and conntrack transfer.
pub const SINCE: u16 = 4;
/// Maximum number of learned entries per endpoint. They must fit in one record.
pub const LEARNED_MAX: usize = 384;
/// In place of an announcement's MAC address: a DHCP server has leased the address to the endpoint.
pub const LEASE: [u8; 6] = [0; 6];

/// A host's fact that it expects an endpoint to migrate to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The interface on which the guest will appear.
    pub binding: Binding,
}

/// A host's fact that it acts on an endpoint's `binding`. With it, the host knows what to detach when the binding is
/// gone, even after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Bound {
    /// The host has programmed the port, and has given the other hosts time to apply the attachment.
    pub is_ready: bool,
    /// Why the last attempt to attach the endpoint failed.
    pub error: Option<String>,
}

impl Bound {
    /// The key of the fact about an endpoint.
    #[must_use]
    pub fn key(endpoint: &EndpointName) -> Key {
        FactKind::Bound.key(endpoint.as_str())
    }

    /// A host's fact about an endpoint.
    #[must_use]
    pub fn read(replica: &Replica, scope: &Scope, host: NodeId, endpoint: &EndpointName) -> Option<Self> {
        Self::decode(replica.fact(scope, host, &Self::key(endpoint))?.body.as_ref()?).ok()
    }
}

impl Content for Bound {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

/// The MAC and IP addresses that an endpoint announced, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Learned(pub Vec<Announcement>);

/// A MAC address seen in an endpoint's traffic. Compilation decides whether the endpoint may use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The frame's source.
    pub mac: [u8; 6],
    /// The address that ARP or ND bound to it.
    pub address: Option<IpAddr>,
    /// The latest announcement wins.
    pub stamp: Stamp,
}

impl Standby {
    /// The key of an endpoint's standby port.
    #[must_use]
    pub fn key(endpoint: &EndpointName) -> Key {
        FactKind::Standby.key(endpoint.as_str())
    }
}

impl Learned {
    /// The latest DHCP lease.
    #[must_use]
    pub fn lease(&self) -> Option<&Announcement> {
        self.0.iter().rfind(|entry| entry.mac == LEASE)
    }

    /// The key of an endpoint's learned addresses.
    #[must_use]
    pub fn key(endpoint: &EndpointName) -> Key {
        FactKind::Learned.key(endpoint.as_str())
    }

    /// Adds an entry in place of those that it supersedes, and evicts the oldest above the quota.
    pub fn insert(&mut self, new: Announcement) {
        self.0.retain(|old| match old.address {
            _ if old.mac == LEASE => new.mac != LEASE,
            Some(_) => old.address != new.address,
            None => old.mac != new.mac,
        });
        self.0.push(new);
        self.0.drain(..self.0.len().saturating_sub(LEARNED_MAX));
    }
}

impl Content for Standby {
    fn check(&self) -> Result<(), FactError> {
        self.binding.check()
    }
}

impl Content for Learned {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

impl View {
    /// Gives each leased address to the endpoint that got it last, unless it is a static or claimed one.
    pub(super) fn assign_leases(&mut self) {
        let mut leases = Vec::from_iter(self.endpoints.iter().filter_map(|(name, endpoint)| {
            let lease = endpoint.learned.lease()?;
            let (network, address) = (&self.networks.get(&endpoint.spec.network)?.spec, lease.address?);
            let uses_site_dhcp = network.provider.is_some() && !network.dhcp.as_ref().is_some_and(|dhcp| dhcp.enabled);
            (uses_site_dhcp && network.is_assignable(address)).then(|| (lease.stamp, name.clone(), address))
        }));
        if leases.is_empty() {
            return;
        }
        leases.sort();
        let mut taken = BTreeSet::from_iter(self.endpoints.values().flat_map(|endpoint| {
            endpoint
                .addresses()
                .map(|address| (endpoint.spec.network.clone(), address))
        }));
        for (_, name, address) in leases.into_iter().rev() {
            if let Some(endpoint) = self.endpoints.get_mut(&name)
                && taken.insert((endpoint.spec.network.clone(), address))
            {
                endpoint.leased = Some(address);
            }
        }
    }

    /// Reads a standby or learned-address fact. Attachments must be resolved first, because only the endpoint's current
    /// host may publish learned addresses.
    pub(super) fn read_workload_fact(&mut self, fact: &Fact, cluster: &Cluster) -> Option<()> {
        let kind = FactKind::of(&fact.key).filter(|kind| matches!(kind, FactKind::Standby | FactKind::Learned))?;
        let endpoint = self.endpoints.get_mut(&fact.key.name.parse::<EndpointName>().ok()?)?;
        let is_host = endpoint
            .attachment
            .as_ref()
            .is_some_and(|(host, _)| *host == fact.origin);
        if kind == FactKind::Learned && is_host {
            endpoint.learned = Learned::decode(fact.body.as_ref()?).ok()?;
        } else if kind == FactKind::Standby
            && !is_host
            && endpoint.spec.allowed_hosts.allow(cluster.names.get(&fact.origin))
        {
            endpoint
                .standby
                .insert(fact.origin, Standby::decode(fact.body.as_ref()?).ok()?.binding);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_evicts_the_oldest_entry_and_fits_a_record() {
        let stamp = Stamp {
            millis: 1 << 43,
            logical: 1000,
        };
        let entry = |n: usize| Announcement {
            mac: [2; 6],
            address: Some((n as u128).to_be_bytes().into()),
            stamp,
        };
        let mut learned = Learned::default();
        (0..=LEARNED_MAX).chain([5]).for_each(|n| learned.insert(entry(n)));
        assert_eq!((learned.0.len(), learned.0[0]), (LEARNED_MAX, entry(1)));
        assert!(learned.encode().unwrap().bytes.len() < membership::record::RECORD_MAX - 1024);
    }
}
