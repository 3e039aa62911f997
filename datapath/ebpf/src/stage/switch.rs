//! Switching: finds the destination of a frame within its segment.

use datapath_common::{
    FLOW_ENCAPSULATE, FLOW_GENEVE, FLOW_NAMESPACE, HERE, PORT_NAMESPACE, Reason, SEGMENT_FLOOD, SEGMENT_GENEVE,
    STATION_SHARES, Segment, Station, slot,
};

use crate::base::headers::Ethernet;
use crate::base::owner::{mac_bytes, mac_words, same, station};
use crate::base::walk::{On, Walk};
use crate::base::words;
use crate::output::encryption;

/// The segment it leaves in.
#[inline(always)]
pub fn segment_of(walk: &mut Walk, segment: &Segment) {
    (walk.flow.mtu, walk.flow.zone) = (segment.mtu, segment.zone);
    walk.flow.flags = walk.flow.flags & !encryption::PERMISSIONS | encryption::permissions(segment);
    if segment.flags & SEGMENT_GENEVE != 0 {
        walk.flow.flags |= FLOW_GENEVE;
    }
}

/// The station it goes to.
#[inline(always)]
pub fn target(walk: &mut Walk, station: &Station) {
    if station.peer == HERE {
        deliver_to(walk, station);
    } else {
        walk.flow.flags |= FLOW_ENCAPSULATE;
        walk.flow.target = if station.ifindex == 0 {
            station.peer
        } else {
            station.ifindex
        };
        walk.flow.endpoint = 0;
    }
}

/// A station on this host.
#[inline(always)]
pub fn deliver_to(walk: &mut Walk, station: &Station) {
    walk.flow.target = station.ifindex;
    walk.flow.endpoint = station.endpoint;
    walk.to_sharer = station.flags & STATION_SHARES != 0;
    if station.flags & PORT_NAMESPACE != 0 {
        walk.flow.flags |= FLOW_NAMESPACE;
    }
}

/// The workload here that the frame is for; false if nobody has its address and the segment floods.
#[inline(always)]
pub fn destination(walk: &mut Walk, vni: u32, frame: &Ethernet, segment: &Segment) -> Result<bool, Reason> {
    walk.depends(On::Destination, slot::station(vni, mac_bytes(frame.destination)));
    let Some(station) = station(vni, frame.destination) else {
        return if segment.flags & SEGMENT_FLOOD != 0 {
            Ok(false)
        } else {
            Err(Reason::UnknownDestination)
        };
    };
    if station.peer != HERE {
        return Err(Reason::NotHere);
    }
    walk.owner.endpoint = station.endpoint;
    walk.destination_groups = words::copied(&station.groups);
    deliver_to(walk, station);
    Ok(true)
}

/// Whether a frame comes from the segment's router.
#[inline(always)]
pub fn routed(segment: &Segment, frame: &Ethernet) -> bool {
    segment.router != 0 && same(frame.source, mac_words(&segment.router_mac))
}
