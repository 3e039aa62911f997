//! Decides which endpoint holds each shared or learned MAC address, IP address and prefix.
//!
//! `allowedAddresses` and `allowedMacs` are permissions, which several endpoints may have. The latest announcement
//! decides where traffic goes. Without one, the oldest attached endpoint gets it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::endpoints::CompiledEndpoint;
use crate::forwarding::host_bits;
use crate::types::name::{EndpointName, Mac, NetworkName};
use crate::view::{EndpointView, View};

/// The shared and learned addresses that an endpoint holds.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// The endpoint's additional MAC addresses.
    pub(super) macs: BTreeSet<Mac>,
    /// The endpoint's permitted source prefixes that are shared: with another endpoint, or among its own MAC addresses.
    pub(super) sources: BTreeSet<IpNet>,
    /// Learned addresses, with their MAC address and the host bits of the prefix that permits them.
    pub(super) learned: BTreeMap<IpAddr, (Mac, u8)>,
    /// The endpoint's own addresses that it has moved to an additional MAC address, such as that of a bridge.
    pub(super) moved: BTreeMap<IpAddr, Mac>,
}

/// An endpoint with any permission beyond its own addresses.
struct Member<'a, 'b> {
    seen: &'a EndpointView,
    endpoint: &'b mut CompiledEndpoint<'a>,
    permitted: BTreeSet<IpNet>,
}

/// Narrows each endpoint's `prefixes` from the permitted ones to those that it currently holds, and fills `held`.
pub(super) fn resolve<'a>(
    view: &View,
    is_primary: impl Fn(&'a NetworkName, Mac) -> bool,
    admitted: &mut BTreeMap<EndpointName, CompiledEndpoint<'a>>,
) {
    let mut networks: BTreeMap<&NetworkName, Vec<Member<'_, '_>>> = BTreeMap::new();
    for endpoint in admitted
        .values_mut()
        .filter(|it| it.endpoint_view.spec.may_share_addresses())
    {
        let seen = endpoint.endpoint_view;
        let mut permitted = std::mem::take(&mut endpoint.prefixes);
        if !seen.spec.port_security {
            permitted.extend([IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())]);
        }
        networks.entry(endpoint.network).or_default().push(Member {
            seen,
            endpoint,
            permitted,
        });
    }
    for (network, mut members) in networks {
        members.sort_by_key(|member| member.seen.stamp);
        let is_provider = view
            .networks
            .get(network)
            .is_some_and(|network| network.spec.provider.is_some());
        let macs = assign_macs(&mut members, is_provider, |mac| is_primary(network, mac));
        let prefixes = assign_prefixes(&mut members);
        assign_addresses(&mut members, &macs, &prefixes);
        members.iter_mut().for_each(Member::move_own_addresses);
    }
}

impl Member<'_, '_> {
    fn is_own(&self, address: Option<IpAddr>) -> bool {
        self.endpoint.own_addresses().any(|own| Some(own) == address)
    }

    /// Without port security, an own address is at the MAC address that announced it last.
    fn move_own_addresses(&mut self) {
        if self.seen.spec.port_security {
            return;
        }
        let moved = self.endpoint.own_addresses().filter_map(|address| {
            let announcements = self.seen.learned.0.iter().filter(|it| it.address == Some(address));
            let mac = Mac::try_from(announcements.max_by_key(|it| it.stamp)?.mac).ok()?;
            self.endpoint.held.macs.contains(&mac).then_some((address, mac))
        });
        self.endpoint.held.moved = moved.collect();
    }
}

/// Returns the index of the member that holds each MAC address. On a provider network, an unannounced one may be a
/// machine's.
fn assign_macs(
    members: &mut [Member<'_, '_>],
    is_provider: bool,
    is_primary: impl Fn(Mac) -> bool,
) -> BTreeMap<Mac, usize> {
    let listed: BTreeSet<Mac> = members
        .iter()
        .flat_map(|member| member.seen.spec.allowed_macs.iter().copied())
        .collect();
    let mut bids = Vec::new();
    for (index, Member { seen, .. }) in members
        .iter()
        .enumerate()
        .rev()
        .filter(|(_, member)| member.seen.attachment.is_some())
    {
        let may_use =
            |mac: &Mac| seen.spec.allowed_macs.contains(mac) || !(seen.spec.port_security || listed.contains(mac));
        bids.extend(seen.spec.allowed_macs.iter().map(|mac| (None, *mac, index)));
        let announced = seen.learned.0.iter();
        bids.extend(
            announced.filter_map(|it| Some((Some(it.stamp), Mac::try_from(it.mac).ok().filter(may_use)?, index))),
        );
    }
    bids.retain(|(stamp, mac, _)| !is_primary(*mac) && (stamp.is_some() || !is_provider));
    bids.sort_by_key(|(stamp, ..)| *stamp);
    let mut holders = BTreeMap::new();
    holders.extend(bids.into_iter().map(|(_, mac, index)| (mac, index)));
    for (mac, index) in &holders {
        members[*index].endpoint.held.macs.insert(*mac);
    }
    holders.extend(
        members
            .iter()
            .enumerate()
            .map(|(index, member)| (member.endpoint.mac, index)),
    );
    holders
}

/// Returns the indexes of the members that are permitted each prefix.
fn assign_prefixes(members: &mut [Member<'_, '_>]) -> BTreeMap<IpNet, Vec<usize>> {
    let mut prefixes: BTreeMap<IpNet, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        for prefix in &member.permitted {
            prefixes.entry(*prefix).or_default().push(index);
        }
    }
    for (prefix, sharers) in &prefixes {
        // Prefer an endpoint without port security, which is likely a bridge: an unannounced on-link address is more
        // likely behind it than at a next hop.
        let attached = sharers
            .iter()
            .filter(|index| members[**index].seen.attachment.is_some());
        if let Some(&holder) = attached.min_by_key(|index| members[**index].seen.spec.port_security) {
            members[holder].endpoint.prefixes.insert(*prefix);
        }
        for &index in sharers {
            if sharers.len() > 1 || members[index].seen.spec.has_extra_macs() {
                members[index].endpoint.held.sources.insert(*prefix);
            }
        }
    }
    prefixes
}

/// Assigns each learned IP address to the endpoint that holds the MAC address it was last announced with. The address
/// therefore moves with a virtual MAC, without a new announcement.
fn assign_addresses(
    members: &mut [Member<'_, '_>],
    macs: &BTreeMap<Mac, usize>,
    prefixes: &BTreeMap<IpNet, Vec<usize>>,
) {
    let mut announcements: Vec<_> = members
        .iter()
        .flat_map(|member| member.seen.learned.0.iter().filter(|it| !member.is_own(it.address)))
        .collect();
    announcements.sort_by_key(|it| it.stamp);
    let mut latest = BTreeMap::new();
    latest.extend(announcements.into_iter().filter_map(|it| {
        let (mac, address) = (Mac::try_from(it.mac).ok()?, it.address?);
        let mut covering = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        let (longest, index) = (covering.find(|prefix| prefixes.contains_key(prefix))?, *macs.get(&mac)?);
        let member = &members[index];
        let permitted = member.seen.attachment.is_some() && member.endpoint.held.sources.contains(&longest);
        permitted.then_some((address, (index, mac, longest)))
    }));
    for (address, (index, mac, prefix)) in latest {
        for &sharer in prefixes.get(&address.into()).into_iter().flatten() {
            members[sharer].endpoint.prefixes.remove(&address.into());
        }
        members[index]
            .endpoint
            .held
            .learned
            .insert(address, (mac, host_bits(prefix)));
    }
}
