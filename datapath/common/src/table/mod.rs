//! Keys and values of the maps.

mod conntrack;
mod flow;
mod output;
mod policy;
mod route;
mod switch;

pub use conntrack::{Bucket, Connection, ConnectionKey, FragmentKey, FragmentState, LimitKey, ZONE_SHIFT};
pub use flow::{
    Actions, DOMAIN_SLOTS, FLOW_CHAIN_SHIFT, FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_FLOOD, FLOW_GENEVE, FLOW_MAY_BE_CLEAR,
    FLOW_MEGAFLOW, FLOW_NAMESPACE, FLOW_REPLY, FLOW_ROUTED, FLOW_STEPS, FLOW_TUNNEL, FLOW_UNENCRYPTED, Flow, FlowKey,
    STATION_SLOTS, TELL, TICK_SHIFT,
};
pub use output::{
    Count, DropKey, KERNEL_DECAP_L3, KERNEL_DECAP_L4, KERNEL_DEVICE_BLOCKED, KERNEL_DSCP, KERNEL_SHARED_GENEVE,
    KERNEL_SHARED_VXLAN, KERNEL_STRICT, KERNEL_TRACE, PEER_CONFIRMED, PEER_RESOLVED, Peer, Settings, Trace,
};
pub use policy::{
    ACTION_ALLOW, ACTION_AUDIT, ACTION_DENY, ACTION_REJECT, ANY, DOMAIN_ALLOW, DOMAIN_DSCP_SHIFT, DOMAIN_INHERITS_DSCP,
    DOMAIN_SECOND_IDENTITY, Domain, Function, GROUPS_END, GroupList, Groups, GroupsKey, ICMP_OF_FAMILY, IndexedRule,
    MemberKey, PREFIX4, PREFIX6, PrefixPeer, RULE_LAST, RULE_PORT_LISTS, Rule, RuleKey, SERVICE_ANY, SIDE_PEER,
    SIDE_SUBJECT, UNKNOWN_PORT, prefix_family, service,
};
pub use route::{Hop, ROUTE_BLACKHOLE, ROUTE_CONNECTED, ROUTE_GATEWAY, ROUTE_VIA, Route, RouteKey};
pub use switch::{
    FAMILY_SERVER, FAMILY_VTEP, FLOOD_EXTERNAL, FLOOD_PEER, FLOOD_PORT, FLOOD_PROVIDER, FloodTarget, HERE,
    NEIGHBOUR_EXTERNAL, NEIGHBOUR_LEARNED, NEIGHBOUR_ROUTER, NEIGHBOUR_SCOPE_SHIFT, NEIGHBOUR_SERVICE,
    NEIGHBOUR_SHARED, Neighbour, NeighbourKey, PORT_APPLIANCE, PORT_MIRROR, PORT_MORE_MACS, PORT_MOVED, PORT_NAMESPACE,
    PORT_STANDBY, PORT_TRANSPARENT, Port, PrefixKey, ROUTER, SEGMENT_DHCP, SEGMENT_DNS, SEGMENT_ENCRYPTED,
    SEGMENT_ENCRYPTED_ONLY, SEGMENT_FLOOD, SEGMENT_GENEVE, SEGMENT_INTERCEPT_DNS, SEGMENT_METADATA, SEGMENT_NAT,
    SEGMENT_PROVIDER, SEGMENT_RATE_SHIFT, STATION_EXTERNAL, STATION_SECONDARY, STATION_SERVER, STATION_SHARES, Segment,
    Station, StationKey, peer_mac, sharer_family,
};

/// An IPv6 address, or an IPv4 address mapped into one, in network order.
pub type Address = [u8; 16];

/// Maps an IPv4 address to `::ffff:a.b.c.d`.
#[must_use]
pub const fn mapped(v4: [u8; 4]) -> Address {
    [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, v4[0], v4[1], v4[2], v4[3]]
}
