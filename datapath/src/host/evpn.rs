//! Keeps the shadow devices of EVPN in step with the domains, and reports what the routing daemon has learned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use overlay::forwarding::{Forwarding, Segment};
use overlay::name::{DomainName, Vni};
use overlay::view::evpn::EvpnRoutes;
use tracing::warn;

use super::datapath::Datapath;
use crate::diff::plan::Stations;
use crate::error::Error;
use crate::evpn::{Announcements, EvpnStatus, Shadow, devices};
use crate::table::tables::address;

#[derive(Debug, Default)]
pub(crate) struct Shadows {
    by_vni: BTreeMap<Vni, Shadow>,
    /// The domains whose routes have changed.
    changed: BTreeSet<DomainName>,
}

impl Shadows {
    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.by_vni.values().any(Shadow::is_waiting)
    }
}

impl Datapath {
    /// What this host has learned for a domain's networks. It belongs in the view from which the domain is compiled.
    #[must_use]
    pub fn evpn_routes(&self, domain: &DomainName) -> BTreeMap<Vni, EvpnRoutes> {
        let own = self.shadows.by_vni.iter().filter(|(_, it)| it.domain == *domain);
        own.map(|(vni, it)| (*vni, it.status.routes.clone())).collect()
    }

    /// The domains whose [`Self::evpn_routes`] have changed since the last call.
    pub fn take_evpn_changes(&mut self) -> BTreeSet<DomainName> {
        std::mem::take(&mut self.shadows.changed)
    }

    /// `None` unless the VNI uses EVPN and has a port on this host.
    #[must_use]
    pub fn evpn_status(&self, vni: Vni) -> Option<EvpnStatus> {
        Some(self.shadows.by_vni.get(&vni)?.status.clone())
    }

    /// Takes over the devices of an earlier run, so that the first compile has their routes.
    pub(super) fn adopt_shadows(&mut self) {
        let found = self.links.values().filter_map(|it| devices::identify(it, self.node));
        self.shadows.by_vni = found.map(|(vni, domain)| (vni, Shadow::new(domain))).collect();
    }

    /// Announces a domain's local endpoints.
    pub(super) async fn announce_by_evpn(&mut self, wanted: &Forwarding, local: &Stations) -> Result<(), Error> {
        let announcements = wanted
            .networks
            .values()
            .filter_map(|it| Some((it.vni, announcements(wanted, local, it)?)));
        let (announcements, shadows) = (BTreeMap::from_iter(announcements), &mut self.shadows.by_vni);
        let ended = shadows
            .iter()
            .filter(|(vni, it)| it.domain == wanted.domain && !announcements.contains_key(vni));
        for vni in Vec::from_iter(ended.map(|(vni, _)| *vni)) {
            devices::remove(&self.netlink, vni).await?;
            shadows.remove(&vni);
            self.links
                .retain(|_, it| devices::identify(it, self.node).is_none_or(|(of, _)| of != vni));
            self.shadows.changed.insert(wanted.domain.clone());
        }
        let mut has_changed = false;
        for (vni, announcements) in announcements {
            let shadow = shadows.entry(vni).or_insert_with(|| Shadow::new(wanted.domain.clone()));
            has_changed |= shadow.wanted.as_ref() != Some(&announcements);
            (shadow.domain, shadow.wanted) = (wanted.domain.clone(), Some(announcements));
        }
        if has_changed {
            self.sync_shadows().await?;
        }
        Ok(())
    }

    /// The failure of one VNI is only reported in its status.
    pub(super) async fn sync_shadows(&mut self) -> Result<(), Error> {
        if self.shadows.by_vni.is_empty() {
            return Ok(());
        }
        let (entries, hosts) = (
            self.netlink.kernel_entries().await?,
            &self.state.installed.tables().vteps,
        );
        let is_host = |vtep: Ipv4Addr| hosts.contains_key(&address(vtep.into()));
        for (vni, shadow) in &mut self.shadows.by_vni {
            let Some(local) = self.local.ipv4 else {
                shadow.status.problem = Some("EVPN needs an IPv4 tunnel address".into());
                continue;
            };
            let before = shadow.status.routes.clone();
            let found = devices::ensure(
                &self.netlink,
                &mut self.stubs,
                &mut self.links,
                (*vni, &shadow.domain),
                local,
            );
            let updated = match found.await {
                Ok(devices) => shadow.update(&self.netlink, devices, &entries, is_host).await,
                Err(error) => Err(error),
            };
            let problem = updated.err().map(|it| it.with_causes());
            if problem.is_some() && problem != shadow.status.problem {
                warn!(%vni, problem, "cannot announce by EVPN");
            }
            shadow.status.problem = problem;
            if shadow.status.routes != before {
                self.shadows.changed.insert(shadow.domain.clone());
            }
        }
        Ok(())
    }
}

/// `None` unless the segment uses EVPN and has a local port. A standby port counts, so that a migration finds the routes.
fn announcements(wanted: &Forwarding, local: &Stations, segment: &Segment) -> Option<Announcements> {
    let stretch = segment.stretch.as_ref()?;
    wanted.ports.values().find(|it| it.vni == segment.vni)?;
    let local = local.iter().filter(|((vni, _), _)| *vni == segment.vni);
    let endpoints = local.map(|((_, mac), station)| {
        let held = station
            .prefixes
            .iter()
            .filter(|it| it.prefix_len() == it.max_prefix_len());
        (
            *mac,
            station
                .addresses
                .iter()
                .copied()
                .chain(held.map(|it| it.addr()))
                .collect(),
        )
    });
    Some(Announcements {
        spec: stretch.spec.clone(),
        endpoints: endpoints.collect(),
    })
}
