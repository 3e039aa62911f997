//! Tracks the VNIs, VLANs and external addresses of all domains, at a cost that depends only on the domain that changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use membership::id::{Label, Scope};
use membership::replica::Replica;

use super::cluster::{self, Cluster};
use super::edge::{self, GatewayPrefixes};
use super::vlan;
use super::vni::{Owner, Owners};
use crate::object::Kind;
use crate::object::vlan::ProviderVlan;
use crate::types::name::{DomainName, Vni};
use crate::types::prefix_index::PrefixIndex;

/// The source of [`Cluster::vnis`] and [`Cluster::gateway_conflicts`].
#[derive(Debug, Default)]
pub struct Ownership {
    networks: BTreeMap<DomainName, Vec<(Vni, Owner)>>,
    vnis: Owners,
    /// The VNIs that several networks have.
    contested: BTreeSet<Vni>,
    vlans: BTreeMap<DomainName, Vec<(ProviderVlan, Owner)>>,
    gateways: BTreeMap<DomainName, Vec<GatewayPrefixes>>,
    externals: PrefixIndex<(DomainName, Label)>,
}

impl Ownership {
    /// Reads a domain's networks and gateways again. Replaces `cluster` only if a conflict has changed.
    pub fn update(&mut self, replica: &Replica, domain: &DomainName, cluster: &mut Arc<Cluster>) {
        let scope = Scope::Domain(domain.clone());
        let shown = |kind: Kind| replica.intents_of(&scope, kind.as_str()).map(|(_, it)| it.visible());
        self.set_networks(domain, shown(Kind::Network).filter_map(cluster::owner).collect());
        let contested = self.contested.iter();
        let vnis = Owners::of(contested.flat_map(|vni| self.vnis.all(*vni).iter().map(|it| (*vni, it.clone()))));
        if vnis != cluster.vnis {
            Arc::make_mut(cluster).vnis = vnis;
        }
        let vlans = Vec::from_iter(shown(Kind::Network).filter_map(vlan::requested));
        if self.vlans.get(domain).map_or(&[][..], Vec::as_slice) != vlans {
            self.vlans.insert(domain.clone(), vlans);
            let contested = vlan::contested(self.vlans.values().flatten().cloned());
            if contested != cluster.vlans {
                Arc::make_mut(cluster).vlans = contested;
            }
        }
        let gateways = Vec::from_iter(shown(Kind::Gateway).filter_map(edge::gateway));
        if self.gateways.get(domain).map_or(&[][..], Vec::as_slice) != gateways
            && (self.set_gateways(domain, gateways) || !cluster.gateway_conflicts.is_empty())
        {
            let conflicts = edge::conflicts(self.gateways.values().flatten().cloned());
            if conflicts != cluster.gateway_conflicts {
                Arc::make_mut(cluster).gateway_conflicts = conflicts;
            }
        }
    }

    fn set_networks(&mut self, domain: &DomainName, networks: Vec<(Vni, Owner)>) {
        for (vni, owner) in self.networks.remove(domain).into_iter().flatten() {
            self.vnis.remove(vni, domain, &owner.network);
        }
        for (vni, owner) in &networks {
            self.vnis.insert(*vni, owner.clone());
        }
        self.contested.extend(networks.iter().map(|(vni, _)| *vni));
        self.contested.retain(|vni| self.vnis.all(*vni).len() > 1);
        self.networks.insert(domain.clone(), networks);
    }

    /// Returns whether one of the gateways overlaps another.
    fn set_gateways(&mut self, domain: &DomainName, gateways: Vec<GatewayPrefixes>) -> bool {
        let (before, mut overlaps) = (self.gateways.remove(domain).unwrap_or_default(), false);
        for (present, ((_, _, name), prefixes)) in [(false, &before), (true, &gateways)]
            .into_iter()
            .flat_map(|(present, all)| all.iter().map(move |it| (present, it)))
        {
            let gateway = (domain.clone(), name.clone());
            for &prefix in prefixes {
                overlaps |= present && self.externals.overlapping(prefix).any(|(_, it)| *it != gateway);
                self.externals.set(prefix, gateway.clone(), present);
            }
        }
        self.gateways.insert(domain.clone(), gateways);
        overlaps
    }
}
