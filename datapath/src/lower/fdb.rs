//! Lowers the FDB, the owners of IP addresses, and the allowed source prefixes. A segment's router has an FDB entry on
//! every host.

use std::collections::BTreeMap;

use datapath_common as map;
use ipnet::IpNet;
use overlay::forwarding::{FdbEntry, Forwarding, Location, Sharing, host_bits};

use super::vlans::provider_of;
use super::{EXTERNAL_OWNER, Inputs, NO_TUNNEL, flag, identity, port_flags};
use crate::table::registry::{Prefix, Tables};
use crate::table::tables::{address, family, trie_length};

/// Adds all FDB entries and their addresses. A local endpoint without an interface gets addresses but no FDB entry.
pub(super) fn lower(wanted: &Forwarding, inputs: &Inputs<'_>, tables: &mut Tables) {
    let providers = BTreeMap::from_iter(
        wanted
            .networks
            .values()
            .filter_map(|segment| Some((segment.vni.get(), provider_of(segment)?))),
    );
    for ((vni, mac), station) in &wanted.stations {
        let server = flag(wanted.may_serve_dhcp(*vni, station), map::STATION_SERVER);
        let (vni, mac) = (vni.get(), mac.octets());
        if let Some(mut value) = fdb_entry(station, map::slot::station(vni, mac), inputs) {
            if let Some(sharing) = &station.sharing {
                value.flags |= map::STATION_SHARES | server | flag(sharing.secondary, map::STATION_SECONDARY);
                shared_sources(sharing, (vni, mac), value.peer, tables);
            }
            if value.peer != map::HERE {
                value.ifindex = providers.get(&vni).copied().unwrap_or(0);
            }
            let groups = identity(station);
            tables
                .stations
                .insert(station_key(vni, mac), map::Station { groups, ..value });
        }
        let flags = flag(matches!(station.place, Location::External(_)), map::NEIGHBOUR_EXTERNAL);
        let neighbour = map::Neighbour { mac, flags };
        for ip in &station.addresses {
            let address = address(*ip);
            tables
                .neighbours
                .entry(map::NeighbourKey { vni, address })
                .or_insert(neighbour);
        }
        for prefix in &station.prefixes {
            let flags = station.sharing.as_ref().and_then(|sharing| {
                let scope = u16::from(sharing.scope(*prefix)?) << map::NEIGHBOUR_SCOPE_SHIFT;
                Some(scope | map::NEIGHBOUR_SHARED | flag(sharing.is_learned(*prefix), map::NEIGHBOUR_LEARNED))
            });
            tables
                .prefixes
                .entry(prefix_key(vni, prefix))
                .or_insert(map::Neighbour {
                    mac,
                    flags: flags.unwrap_or(0),
                });
        }
    }
    routers(wanted, tables);
    external_prefixes(wanted, tables);
    for frontend in inputs.edge.frontends() {
        if let Some(segment) = frontend
            .network
            .as_ref()
            .and_then(|network| wanted.networks.get(network))
        {
            let key = map::NeighbourKey {
                vni: segment.vni.get(),
                address: address(frontend.address),
            };
            tables
                .neighbours
                .entry(key)
                .and_modify(|router| router.flags |= map::NEIGHBOUR_SERVICE);
        }
    }
}

/// Allows an endpoint to use source prefixes that it shares with others. Each prefix gets an entry for the endpoint's
/// MAC address and, if the endpoint is remote, one for routed frames from its host.
fn shared_sources(sharing: &Sharing, (vni, mac): (u32, [u8; 6]), peer: u32, tables: &mut Tables) {
    for prefix in &sharing.sources {
        let flags = u16::from(host_bits(*prefix)) << map::NEIGHBOUR_SCOPE_SHIFT;
        for sender in std::iter::once(mac).chain((peer != map::HERE).then(|| map::peer_mac(peer))) {
            let mut key = prefix_key(vni, prefix);
            key.data.family = map::sharer_family(sender, prefix.addr().is_ipv4());
            tables.prefixes.entry(key).or_insert(map::Neighbour { mac, flags });
        }
    }
}

/// Adds the trusted VTEPs of the segments that use EVPN, and which addresses their machines may use.
fn external_prefixes(wanted: &Forwarding, tables: &mut Tables) {
    let owner = map::Neighbour {
        mac: EXTERNAL_OWNER,
        flags: map::NEIGHBOUR_EXTERNAL,
    };
    for segment in wanted.networks.values() {
        let Some(stretch) = &segment.stretch else { continue };
        for address in stretch.reserved.values().flatten() {
            let key = prefix_key(segment.vni.get(), &(*address).into());
            tables
                .prefixes
                .entry(key)
                .or_insert(map::Neighbour { flags: 0, ..owner });
        }
        for prefix in stretch.spec.accept.iter() {
            let key = prefix_key(segment.vni.get(), &prefix.net());
            tables.prefixes.entry(key).or_insert(owner);
        }
        let vteps = stretch.spec.vteps.iter().map(|prefix| (map::FAMILY_VTEP, prefix.net()));
        let servers = stretch
            .spec
            .dhcp_servers
            .iter()
            .map(|server| (map::FAMILY_SERVER, IpNet::from(*server)));
        for (family, prefix) in vteps.chain(servers) {
            let mut key = prefix_key(segment.vni.get(), &prefix);
            key.data.family = family;
            tables.prefixes.insert(key, owner);
        }
    }
}

/// Adds the routers' FDB entries and addresses, overriding any endpoint that claims the same ones.
fn routers(wanted: &Forwarding, tables: &mut Tables) {
    for (network, segment) in &wanted.networks {
        let name = segment.router.as_ref();
        let Some(router) = name.and_then(|name| wanted.routers.get(name)) else {
            continue;
        };
        let (vni, mac) = (segment.vni.get(), router.mac.octets());
        let station = map::Station {
            peer: map::ROUTER,
            ifindex: 0,
            endpoint: 0,
            flags: 0,
            slot: map::slot::station(vni, mac),
            zero: 0,
            groups: [0; 4],
        };
        tables.stations.insert(station_key(vni, mac), station);
        let neighbour = map::Neighbour {
            mac,
            flags: map::NEIGHBOUR_ROUTER,
        };
        for ip in router
            .addresses
            .get(network)
            .into_iter()
            .flat_map(|addresses| addresses.keys())
        {
            let address = address(*ip);
            tables.neighbours.insert(map::NeighbourKey { vni, address }, neighbour);
        }
    }
}

/// Builds an FDB entry without an identity. Returns `None` for a local endpoint without an interface.
fn fdb_entry(station: &FdbEntry, slot: u32, inputs: &Inputs<'_>) -> Option<map::Station> {
    let remote = |tunnel: Option<&u32>, flags| map::Station {
        peer: tunnel.copied().unwrap_or(NO_TUNNEL),
        flags,
        slot,
        ..map::Station::ZERO
    };
    match station.place {
        Location::Here => inputs.interfaces.get(&station.endpoint).map(|interface| map::Station {
            peer: map::HERE,
            ifindex: interface.ifindex,
            endpoint: inputs.ids.endpoints.get(&station.endpoint).copied().unwrap_or_default(),
            flags: port_flags(*interface),
            slot,
            zero: 0,
            groups: [0; 4],
        }),
        Location::Unknown => Some(remote(None, map::STATION_EXTERNAL)),
        Location::Host(host) => Some(remote(inputs.tunnels.hosts.get(&host), 0)),
        Location::External(vtep) => Some(remote(inputs.tunnels.external.get(&vtep), map::STATION_EXTERNAL)),
    }
}

fn station_key(vni: u32, mac: [u8; 6]) -> map::StationKey {
    map::StationKey { vni, mac, zero: [0; 2] }
}

fn prefix_key(vni: u32, prefix: &IpNet) -> Prefix<map::PrefixKey> {
    let ip = prefix.network();
    Prefix {
        data: map::PrefixKey {
            vni: vni.to_be_bytes(),
            family: family(ip),
            address: address(ip),
        },
        length: trie_length(ip, prefix.prefix_len()),
    }
}
