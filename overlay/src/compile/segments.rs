//! Decides which networks are applied, and with which VNI and MTU.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::{Segment, Services};
use crate::object::kinds::network::UnknownUnicast;
use crate::types::name::{Mtu, NetworkName, Vni};
use crate::types::subnet::Subnet;
use crate::view::{NetworkView, View};

/// The underlay MTU assumed until a host publishes its own.
const DEFAULT_UNDERLAY_MTU: u16 = 1500;
/// Maximum number of hosts listed in a message.
const LISTED_HOSTS_MAX: usize = 5;

/// The applied networks.
#[derive(Debug)]
pub(super) struct Segments {
    pub(super) applied: BTreeMap<NetworkName, Segment>,
    /// Each network's routable subnets.
    subnets: BTreeMap<NetworkName, Vec<Subnet>>,
}

impl Segments {
    /// The subnets of a network that do not overlap an older network's.
    pub(super) fn subnets(&self, network: &NetworkName) -> impl Iterator<Item = Subnet> + '_ {
        self.subnets.get(network).into_iter().flatten().copied()
    }

    /// The `routerAddresses` of an applied network.
    pub(super) fn router_addresses(&self, network: &NetworkName) -> &[IpAddr] {
        self.applied
            .get(network)
            .map_or(&[], |it| &it.services.router_addresses)
    }
}

pub(super) fn compile(view: &View, report: &mut Report) -> Segments {
    let smallest = view
        .hosts
        .values()
        .map(|vtep| vtep.underlay_mtu)
        .min()
        .unwrap_or(DEFAULT_UNDERLAY_MTU)
        .saturating_sub(view.spec.encryption.overhead());
    let mut by_age: Vec<(&NetworkName, &NetworkView)> = view.networks.iter().collect();
    by_age.sort_by_key(|(name, network)| (network.stamp, *name));
    let mut numbers: BTreeMap<Vni, &NetworkName> = BTreeMap::new();
    let (mut segments, mut subnets) = (BTreeMap::new(), BTreeMap::new());
    let overlapping = overlapping_networks(view);
    let mut older = Vec::new();
    for (name, network) in &by_age {
        let mut routable = network.spec.subnets.to_vec();
        if overlapping.contains(name) {
            routable = routable_subnets(name, network, &older, report);
            older.push((*name, *network));
        }
        subnets.insert((*name).clone(), routable);
        match resolve_vni(view, network, &numbers) {
            Ok(vni) => {
                numbers.insert(vni, name);
                let mtu = network.spec.mtu.unwrap_or_else(|| Mtu::for_underlay(smallest));
                check_mtu(view, name, mtu, report);
                let segment = Segment {
                    vni,
                    mtu: mtu.get(),
                    router: None,
                    flood: network.spec.unknown_unicast == UnknownUnicast::Flood,
                    members: BTreeSet::new(),
                    services: Arc::new(Services {
                        subnets: network.spec.subnets.to_vec(),
                        router_addresses: network.spec.router_addresses.to_vec(),
                        dhcp: network.spec.dhcp.as_deref().filter(|dhcp| dhcp.enabled).cloned(),
                        dns: network.spec.dns.clone().filter(|dns| dns.enabled),
                        multicast_rate: network.spec.multicast_rate,
                    }),
                };
                segments.insert((*name).clone(), segment);
            }
            Err(cause) => report.network(name, &cause),
        }
    }
    Segments {
        applied: segments,
        subnets,
    }
}

/// The VNI of a network, if no older one has it.
fn resolve_vni(view: &View, network: &NetworkView, numbers: &BTreeMap<Vni, &NetworkName>) -> Result<Vni, Cause> {
    let vni = network.spec.vni.ok_or(Cause::NoVni)?;
    if let Some((domain, other, vni)) = &network.vni_taken_by {
        return Err(Cause::VniConflict {
            domain: domain.clone(),
            network: other.clone(),
            vni: *vni,
        });
    }
    match numbers.get(&vni) {
        Some(other) => Err(Cause::VniConflict {
            domain: view.domain.clone(),
            network: (*other).clone(),
            vni,
        }),
        None => Ok(vni),
    }
}

/// The networks with a subnet that overlaps another. Only concurrent writes create them.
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

/// The subnets that overlap no older network. An overlapping subnet is not routable, but switching within it still
/// works.
fn routable_subnets(
    name: &NetworkName,
    network: &NetworkView,
    older: &[(&NetworkName, &NetworkView)],
    report: &mut Report,
) -> Vec<Subnet> {
    let mut apart = network.spec.subnets.to_vec();
    for (other_name, other) in older {
        for &mine in network.spec.subnets.iter() {
            if let Some(&theirs) = other.spec.subnets.iter().find(|theirs| theirs.overlaps(mine)) {
                let cause = Cause::SubnetOverlap {
                    mine,
                    other: theirs,
                    network: (*other_name).clone(),
                };
                report.network(name, &cause);
                apart.retain(|subnet| *subnet != mine);
            }
        }
    }
    apart
}

fn check_mtu(view: &View, name: &NetworkName, mtu: Mtu, report: &mut Report) {
    let carried = |underlay: u16| underlay.saturating_sub(Mtu::TUNNEL_OVERHEAD + view.spec.encryption.overhead());
    let narrow: Vec<_> = view
        .hosts
        .iter()
        .filter(|(_, vtep)| carried(vtep.underlay_mtu) < mtu.get())
        .collect();
    let Some(smallest) = narrow.iter().map(|(_, vtep)| vtep.underlay_mtu).min() else {
        return;
    };
    let mut nodes: Vec<String> = narrow
        .iter()
        .take(LISTED_HOSTS_MAX)
        .map(|(node, _)| node.to_string())
        .collect();
    if narrow.len() > LISTED_HOSTS_MAX {
        nodes.push(format!("{} more", narrow.len() - LISTED_HOSTS_MAX));
    }
    report.network(
        name,
        &Cause::MtuTooLarge {
            mtu,
            carried: carried(smallest),
            nodes: nodes.join(", "),
        },
    );
}
