//! Decides which networks are applied, and with which VNI and MTU.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::{Segment, Services};
use crate::object::kinds::network::UnknownUnicast;
use crate::types::name::{Mtu, NetworkName, Vni};
use crate::types::subnet::Subnet;
use crate::view::{SeenNetwork, View};

/// The underlay MTU assumed until a host publishes its own.
const USUAL_UNDERLAY: u16 = 1500;
/// Maximum number of hosts listed in a message.
const NAMED_MAX: usize = 5;

/// The applied networks.
#[derive(Debug)]
pub(super) struct Segments {
    pub(super) in_force: BTreeMap<NetworkName, Segment>,
    /// Each network's routable subnets.
    subnets: BTreeMap<NetworkName, Vec<Subnet>>,
}

impl Segments {
    /// The subnets of a network that do not overlap an older network's.
    pub(super) fn subnets(&self, network: &NetworkName) -> impl Iterator<Item = Subnet> + '_ {
        self.subnets.get(network).into_iter().flatten().copied()
    }
}

pub(super) fn in_force(view: &View, report: &mut Report) -> Segments {
    let smallest = view
        .hosts
        .values()
        .map(|vtep| vtep.underlay_mtu)
        .min()
        .unwrap_or(USUAL_UNDERLAY);
    let mut by_age: Vec<(&NetworkName, &SeenNetwork)> = view.networks.iter().collect();
    by_age.sort_by_key(|(name, network)| (network.stamp, *name));
    let mut numbers: BTreeMap<Vni, &NetworkName> = BTreeMap::new();
    let (mut segments, mut subnets) = (BTreeMap::new(), BTreeMap::new());
    for (index, (name, network)) in by_age.iter().enumerate() {
        subnets.insert((*name).clone(), apart(name, network, &by_age[..index], report));
        match number(view, network, &numbers) {
            Ok(vni) => {
                numbers.insert(vni, name);
                let mtu = network.spec.mtu.unwrap_or_else(|| Mtu::inside(smallest));
                fits(view, name, mtu, report);
                let segment = Segment {
                    vni,
                    mtu: mtu.get(),
                    router: None,
                    flood: network.spec.unknown_unicast == UnknownUnicast::Flood,
                    members: BTreeSet::new(),
                    services: Arc::new(Services {
                        subnets: network.spec.subnets.to_vec(),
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
        in_force: segments,
        subnets,
    }
}

/// The VNI of a network, if no older one has it.
fn number(view: &View, network: &SeenNetwork, numbers: &BTreeMap<Vni, &NetworkName>) -> Result<Vni, Cause> {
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

/// The subnets that overlap no older network. An overlapping subnet is not routable, but switching within it still
/// works.
fn apart(
    name: &NetworkName,
    network: &SeenNetwork,
    older: &[(&NetworkName, &SeenNetwork)],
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

fn fits(view: &View, name: &NetworkName, mtu: Mtu, report: &mut Report) {
    let carried = |underlay: u16| underlay.saturating_sub(Mtu::TUNNEL_OVERHEAD);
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
        .take(NAMED_MAX)
        .map(|(node, _)| node.to_string())
        .collect();
    if narrow.len() > NAMED_MAX {
        nodes.push(format!("{} more", narrow.len() - NAMED_MAX));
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
