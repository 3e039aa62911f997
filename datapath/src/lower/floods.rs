//! Lowers the flood list of a segment, which receives its BUM frames: every local port in the segment, including the
//! sender, and every remote host that has an FDB entry in it, and the external VTEPs that ask for them.

use datapath_common::{FLOOD_EXTERNAL, FLOOD_PEER, FLOOD_PORT, FLOOD_PROVIDER, FloodTarget, MemberKey};
use overlay::forwarding::{Forwarding, Segment};

use super::vlans::provider_of;
use super::{Inputs, identity};
use crate::table::registry::Tables;

/// Adds a segment's flood list, and returns its set ID and length. An unchanged list keeps its ID.
pub(super) fn lower(
    wanted: &Forwarding,
    segment: &Segment,
    inputs: &mut Inputs<'_>,
    tables: &mut Tables,
) -> (u32, u32) {
    let installed = inputs.installed.segments.get(&segment.vni.get());
    let old_set = installed
        .filter(|segment| segment.domain == inputs.ids.domain)
        .map(|segment| segment.flood);
    let old_targets = old_set.map(|set| inputs.installed.targets_of(set)).unwrap_or_default();
    let is_kept = |target: &FloodTarget| target.kind == FLOOD_PORT && inputs.kept_ports.contains(&target.target);
    let mut targets = Vec::from_iter(old_targets.iter().copied().filter(is_kept));
    targets.extend(ports(wanted, segment, inputs));
    match provider_of(segment) {
        Some(target) => targets.push(FloodTarget {
            kind: FLOOD_PROVIDER,
            target,
            ..FloodTarget::ZERO
        }),
        None => targets.extend(hosts(segment, inputs)),
    }
    targets.sort();
    if targets.is_empty() {
        return (0, 0);
    }
    let kept = old_set.filter(|_| old_targets == targets);
    let set = kept.unwrap_or_else(|| inputs.set_ids.allocate());
    let count = u32::try_from(targets.len()).unwrap_or(u32::MAX);
    let members = (0..)
        .zip(targets)
        .map(|(index, target)| (MemberKey { set, index }, target));
    tables.floods.extend(members);
    (set, count)
}

/// The segment's local ports that have an interface.
fn ports(wanted: &Forwarding, segment: &Segment, inputs: &Inputs<'_>) -> Vec<FloodTarget> {
    let here = wanted
        .ports
        .iter()
        .filter(|(_, port)| port.vni == segment.vni && !port.options.standby && !port.options.chains.appliance);
    let targets = here.filter_map(|(name, port)| {
        let station = wanted.stations.get(&(port.vni, port.mac));
        Some(FloodTarget {
            kind: FLOOD_PORT,
            target: inputs.interfaces.get(name)?.ifindex,
            endpoint: *inputs.ids.endpoints.get(name)?,
            zero: 0,
            groups: station.map_or([0; 4], identity),
        })
    });
    targets.collect()
}

/// The segment's remote hosts and external VTEPs that have a tunnel.
fn hosts(segment: &Segment, inputs: &Inputs<'_>) -> Vec<FloodTarget> {
    let numbers = segment.members.iter().filter_map(|host| inputs.tunnels.hosts.get(host));
    let external = segment.stretch.iter().flat_map(|it| &it.flood);
    let external = external.filter_map(|vtep| {
        Some(FloodTarget {
            endpoint: FLOOD_EXTERNAL,
            ..tunnel(inputs.tunnels.external.get(vtep)?)
        })
    });
    numbers.map(tunnel).chain(external).collect()
}

fn tunnel(number: &u32) -> FloodTarget {
    FloodTarget {
        kind: FLOOD_PEER,
        target: *number,
        ..FloodTarget::ZERO
    }
}

#[cfg(test)]
mod tests {
    use datapath_common as map;
    use membership::id::NodeId;

    use super::*;
    use crate::lower::sim::{forwarding, label, lower_onto, remote_node, to_port};

    #[test]
    fn flood_list_has_local_ports_and_hosts_with_a_tunnel() {
        let mut wanted = forwarding("red");
        let first = lower_onto(&Tables::default(), &wanted);
        let segment = wanted.networks.get_mut(&label("net")).expect("network exists");
        segment.members = [remote_node(), NodeId::of_key(&[99; 32])].into();
        segment.flood = true;
        let second = lower_onto(&first, &wanted);
        let to_peer = FloodTarget {
            kind: FLOOD_PEER,
            target: 5,
            endpoint: 0,
            ..to_port(0, 0)
        };
        let installed = second.segments[&100];
        assert_eq!(installed.flags, map::SEGMENT_FLOOD);
        assert_ne!(
            installed.flood, first.segments[&100].flood,
            "a changed set gets a new ID"
        );
        assert_eq!(
            (installed.flood_targets, second.targets_of(installed.flood)),
            (2, vec![to_port(33, 0), to_peer])
        );
        assert_eq!(lower_onto(&second, &wanted), second, "an unchanged set keeps its ID");

        wanted.ports.clear();
        wanted
            .networks
            .get_mut(&label("net"))
            .expect("network exists")
            .members
            .clear();
        let none = lower_onto(&second, &wanted);
        assert_eq!((none.segments[&100].flood, &none.floods), (0, &[].into()));
    }
}
