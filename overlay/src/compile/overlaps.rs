//! Separates networks whose subnets overlap.
//!
//! Such networks can have connections with equal tuples, so they need different conntrack zones. The older network
//! stays in zone 0. The newer one takes its VNI as the zone, for all networks of its router. So does a provider network,
//! because its connections can enter the domain again through the site's router or a gateway.

use std::collections::{BTreeMap, BTreeSet};

use super::segments::Segments;
use crate::forwarding::condition::{Cause, Report};
use crate::types::name::NetworkName;
use crate::types::subnet::Subnet;
use crate::view::View;

/// Assigns the zones. If concurrent writes have given a router overlapping subnets, it routes only the older one.
pub(super) fn separate(view: &View, segments: &mut Segments, report: &mut Report) {
    let mut by_age = Vec::from_iter(overlapping_networks(view));
    by_age.retain(|name| segments.applied.contains_key(*name));
    by_age.sort_by_key(|name| view.networks[*name].stamp);
    let (mut of_routers, mut of_networks) = (BTreeMap::new(), BTreeMap::new());
    for (position, &name) in by_age.iter().enumerate() {
        let segment = &segments.applied[name];
        for &older in &by_age[..position] {
            let older_segment = &segments.applied[older];
            for &mine in &segment.services.subnets {
                let Some(&other) = older_segment.services.subnets.iter().find(|it| it.overlaps(mine)) else {
                    continue;
                };
                match &segment.router {
                    None => _ = of_networks.insert(name, segment.vni),
                    Some(router) if older_segment.router != segment.router => {
                        of_routers.entry(router.clone()).or_insert(segment.vni);
                    }
                    Some(_) => {
                        let network = older.clone();
                        report.network(name, &Cause::SubnetOverlap { mine, other, network });
                        segments
                            .routable
                            .entry(name.clone())
                            .or_default()
                            .retain(|it| *it != mine);
                    }
                }
            }
        }
    }
    for (name, segment) in &mut segments.applied {
        let zone = segment
            .router
            .as_ref()
            .map_or(of_networks.get(name), |it| of_routers.get(it));
        let zone = segment.services.provider.as_ref().map(|_| &segment.vni).or(zone);
        segment.conntrack_zone = zone.map_or(0, |vni| vni.get());
    }
}

/// The networks with a subnet that overlaps another.
fn overlapping_networks(view: &View) -> BTreeSet<&NetworkName> {
    let all = view
        .networks
        .iter()
        .flat_map(|(name, it)| it.spec.subnets.iter().map(move |subnet| (*subnet, name)));
    let mut all = Vec::from_iter(all);
    // A subnet sorts directly before those that it contains.
    all.sort_by_key(|(subnet, _)| (subnet.net().network(), subnet.net().prefix_len()));
    let (mut overlapping, mut outer) = (BTreeSet::new(), None::<(Subnet, &NetworkName)>);
    for (subnet, name) in all {
        match outer {
            Some((other, owner)) if other.overlaps(subnet) => overlapping.extend([owner, name]),
            _ => outer = Some((subnet, name)),
        }
    }
    overlapping
}
