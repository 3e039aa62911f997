//! Tells the datapath of a BGP gateway node which endpoints have just lost a floating IP.
//!
//! Replies in flight belong to the former holder. A node learns a flow's holder from its outbound packets, but with several
//! active nodes those may have left through another one.

use datapath_common::ConnectionKey;
use datapath_common::nat::StationChoice;
use overlay::forwarding::edge::EdgeEndpoint;

use crate::lower::edge::{LoweredEdge, station_key};
use crate::lower::routes;
use crate::sys::clock::milliseconds;
use crate::table::tables::address;

/// The entries of `STATION_CHOICES` that must be written before `wanted` replaces `previous`.
pub(super) fn former_holders(previous: &LoweredEdge, wanted: &LoweredEdge) -> Vec<(ConnectionKey, StationChoice)> {
    let can_be_asked = |member: &EdgeEndpoint| {
        !member.floating.is_empty()
            && !wanted.local.edge.health.unreachable.contains(&member.host)
            && (wanted.local.edge.gateway_of(&member.network))
                .is_some_and(|(_, gateway)| gateway.spec.bgp.is_some() && gateway.position().is_some())
    };
    let mut entries = Vec::new();
    for member in previous.local.edge.members.values().filter(|it| can_be_asked(it)) {
        for &floating in member.floating.values() {
            let external = routes::key(&floating.into());
            if previous.tables.externals.get(&external) != wanted.tables.externals.get(&external) {
                let key = ConnectionKey {
                    domain: wanted.local.ids.domain,
                    destination: address(floating),
                    ..ConnectionKey::ZERO
                };
                let holder = StationChoice {
                    station: station_key(member),
                    seen: milliseconds(),
                    ..StationChoice::ZERO
                };
                entries.push((key, holder));
            }
        }
    }
    entries
}
