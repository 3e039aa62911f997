//! Decides which networks are applied, and with which VNI and MTU.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::{Segment, Services};
use crate::object::domain::Encryption;
use crate::object::kinds::network::UnknownUnicast;
use crate::types::name::{Mtu, NetworkName, Vni};
use crate::types::subnet::Subnet;
use crate::view::vni::Owner;
use crate::view::{NetworkView, View};

/// The underlay MTU assumed until a host publishes its own.
const DEFAULT_UNDERLAY_MTU: u16 = 1500;
/// Maximum number of hosts listed in a message.
const LISTED_HOSTS_MAX: usize = 5;

/// The applied networks.
#[derive(Debug)]
pub(super) struct Segments {
    pub(super) applied: BTreeMap<NetworkName, Segment>,
    /// Each network's subnets that have a router address, and overlap no older network of the same router.
    pub(super) routable: BTreeMap<NetworkName, Vec<Subnet>>,
}

impl Segments {
    /// The routable subnets of a network.
    pub(super) fn subnets(&self, network: &NetworkName) -> impl Iterator<Item = Subnet> + '_ {
        self.routable.get(network).into_iter().flatten().copied()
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
    for (name, network) in &by_age {
        subnets.insert((*name).clone(), network.spec.routed_subnets().collect());
        match resolve_vni(view, network, &numbers) {
            Ok(vni) => {
                numbers.insert(vni, name);
                let mtu = match network.spec.provider {
                    Some(_) => network.spec.mtu.map_or(DEFAULT_UNDERLAY_MTU, Mtu::get),
                    None => {
                        let mtu = network.spec.mtu.unwrap_or_else(|| Mtu::for_underlay(smallest));
                        check_mtu(view, name, mtu, report);
                        mtu.get()
                    }
                };
                let segment = Segment {
                    vni,
                    mtu,
                    router: None,
                    flood: network.spec.unknown_unicast == UnknownUnicast::Flood,
                    members: BTreeSet::new(),
                    conntrack_zone: 0,
                    stretch: None,
                    services: Arc::new(Services {
                        unrouted_subnets: network
                            .spec
                            .subnets
                            .iter()
                            .copied()
                            .filter(|subnet| !network.spec.is_routed(*subnet))
                            .collect(),
                        provider: network.spec.provider.as_deref().cloned(),
                        metadata: network.spec.metadata.as_deref().filter(|it| it.enabled).cloned(),
                        subnets: network.spec.subnets.to_vec(),
                        router_addresses: network.spec.router_addresses.to_vec(),
                        dhcp: network.spec.dhcp.as_deref().filter(|dhcp| dhcp.enabled).cloned(),
                        dns: network.spec.dns.clone().filter(|dns| dns.enabled),
                        intercept_dns: network.spec.intercept_dns,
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
        routable: subnets,
    }
}

/// The VNI of a network, unless the network must not be applied.
fn resolve_vni(view: &View, network: &NetworkView, numbers: &BTreeMap<Vni, &NetworkName>) -> Result<Vni, Cause> {
    let vni = network.spec.vni.ok_or(Cause::NoVni)?;
    if let Some((domain, other, vni)) = &network.vni_taken_by {
        return Err(Cause::VniConflict {
            domain: domain.clone(),
            network: other.clone(),
            vni: *vni,
        });
    }
    if let Some(Owner { domain, network, .. }) = network.vlan_taken_by.clone() {
        return Err(Cause::VlanConflict { domain, network });
    }
    if network.spec.provider.is_some() && view.spec.encryption == Encryption::Required {
        return Err(Cause::UnencryptedProvider);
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
