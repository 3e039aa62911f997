//! Source anti-spoofing of routed frames from a tunnel (checks Q).

use std::net::IpAddr;

use super::owner::{Owner, SenderKey, is_mapped, longest_match, sharer};
use crate::forwarding::{Forwarding, Location, Route, Router};
use crate::types::name::{NetworkName, Vni};

/// Reverse path lookup: the FDB entry behind a routed packet's source address. `lives` tests whether an entry is on the
/// sending host.
pub(crate) fn sender<'a>(
    domain: &'a Forwarding,
    router: &'a Router,
    source: IpAddr,
    lives: impl Fn(Location) -> bool,
) -> Option<SenderKey> {
    let vni = |network: &NetworkName| domain.networks.get(network).map(|segment| segment.vni);
    let to_key = |vni: Vni, owner: Option<Owner<'_>>| {
        let owner = owner
            .and_then(Owner::station)
            .filter(|(_, station)| lives(station.place));
        let shared = || sharer(domain, vni, source, |_, station| lives(station.place));
        Some(SenderKey {
            vni,
            mac: owner.map(|(mac, _)| mac).or_else(shared)?,
        })
    };
    match longest_match(&router.routes, source).filter(|_| !is_mapped(source))? {
        Route::Connected(network) => to_key(vni(network)?, Owner::of(domain, vni(network)?, source)),
        Route::Via(hops) => hops
            .iter()
            .find_map(|(network, hop)| to_key(vni(network)?, next_hop_owner(domain, vni(network)?, *hop, source))),
        Route::Blackhole | Route::Gateway => None,
    }
}

/// The next hop's FDB entry, if it has the longest allowed prefix that contains `source`.
fn next_hop_owner(domain: &Forwarding, vni: Vni, hop: IpAddr, source: IpAddr) -> Option<Owner<'_>> {
    let hop = Owner::of(domain, vni, hop)?;
    Owner::by_prefix(domain, vni, source).filter(|owner| owner.mac() == hop.mac())
}
