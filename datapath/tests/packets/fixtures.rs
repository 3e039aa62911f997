//! Test fixtures: the hosts, networks and workloads that packets are sent between. The domains red and blue use the
//! same addresses.

use datapath_common::{
    Address, FLOOD_PEER, FLOOD_PORT, FloodTarget, HERE, KERNEL_TRACE, PORT_NAMESPACE, Port, Segment, Settings, mapped,
    slot,
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) endpoint: u32,
    pub(crate) mac: [u8; 6],
    pub(crate) v4: [u8; 4],
    pub(crate) v6: [u8; 16],
    /// The peer ID of its host.
    pub(crate) host: u32,
    /// The host side of its interface, for a local workload.
    pub(crate) ifindex: u32,
    pub(crate) flags: u32,
}

const fn v6(network: u16, host: u16) -> [u8; 16] {
    let (n, h) = (network.to_be_bytes(), host.to_be_bytes());
    [0xfd, 0, n[0], n[1], 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, h[0], h[1]]
}

/// The link-local address of a MAC address (RFC 4291 appendix A).
pub(crate) const fn link_local(mac: [u8; 6]) -> [u8; 16] {
    [
        0xfe,
        0x80,
        0,
        0,
        0,
        0,
        0,
        0,
        mac[0] ^ 2,
        mac[1],
        mac[2],
        0xff,
        0xfe,
        mac[3],
        mac[4],
        mac[5],
    ]
}

/// The ifindex that `BPF_PROG_TEST_RUN` gives packets: the loopback, in any namespace.
pub(crate) const LOOPBACK: u32 = 1;

/// Peer IDs and tunnel addresses of this host and its peers.
pub(crate) const HOST_B: u32 = 2;
pub(crate) const HOST_C: u32 = 3;
pub(crate) const HERE_V4: [u8; 4] = [192, 0, 2, 1];
pub(crate) const HERE_V6: [u8; 16] = v6(0xffff, 1);
pub(crate) const HOST_B_V4: [u8; 4] = [192, 0, 2, 2];
pub(crate) const HOST_B_V6: [u8; 16] = v6(0xffff, 2);
pub(crate) const HOST_C_V4: [u8; 4] = [192, 0, 2, 3];
pub(crate) const STRANGER_V4: [u8; 4] = [192, 0, 2, 99];
pub(crate) const STRANGER_V6: [u8; 16] = v6(0xffff, 99);
pub(crate) const UNDERLAY_MTU: u32 = 1600;
pub(crate) const HERE_MAC: [u8; 6] = [0x02, 0xee, 0, 0, 0, 1];
pub(crate) const NEXT_HOP_MAC: [u8; 6] = [0x02, 0xee, 0, 0, 0, 2];
pub(crate) const VXLAN: u16 = 4789;
pub(crate) const GENEVE: u16 = 6081;
pub(crate) const MARK: u32 = 0xfab;

pub(crate) const RED: u32 = 100;
pub(crate) const BLUE: u32 = 200;
/// The VNI of a segment in a default-deny domain.
pub(crate) const DENIED: u32 = 300;
pub(crate) const UNUSED_VNI: u32 = 400;
pub(crate) const RED_DOMAIN: u32 = 1;
pub(crate) const BLUE_DOMAIN: u32 = 2;
pub(crate) const DENIED_DOMAIN: u32 = 3;
pub(crate) const MTU: u32 = 1450;

/// The red workload that sends the `from_endpoint` packets. It is a local namespace.
pub(crate) const WEB: Workload = Workload {
    endpoint: 11,
    mac: [0x02, 0xaa, 0, 0, 0, 0x11],
    v4: [10, 0, 0, 11],
    v6: v6(1, 0x11),
    host: HERE,
    ifindex: LOOPBACK,
    flags: PORT_NAMESPACE,
};
/// A second local namespace in red.
pub(crate) const API: Workload = Workload {
    endpoint: 12,
    mac: [0x02, 0xaa, 0, 0, 0, 0x12],
    v4: [10, 0, 0, 12],
    v6: v6(1, 0x12),
    host: HERE,
    ifindex: 3,
    flags: PORT_NAMESPACE,
};
/// A local VM in red, behind a tap.
pub(crate) const VM: Workload = Workload {
    endpoint: 13,
    mac: [0x02, 0xaa, 0, 0, 0, 0x13],
    v4: [10, 0, 0, 13],
    v6: v6(1, 0x13),
    host: HERE,
    ifindex: 4,
    flags: 0,
};
/// A red workload on host B, which is reached over IPv4.
pub(crate) const DB: Workload = Workload {
    endpoint: 0,
    mac: [0x02, 0xaa, 0, 0, 0, 0x21],
    v4: [10, 0, 0, 21],
    v6: v6(1, 0x21),
    host: HOST_B,
    ifindex: 0,
    flags: 0,
};
/// A red workload on host C, to which there is no route.
pub(crate) const UNREACHABLE: Workload = Workload {
    mac: [0x02, 0xaa, 0, 0, 0, 0x31],
    v4: [10, 0, 0, 31],
    v6: v6(1, 0x31),
    host: HOST_C,
    ..DB
};
/// A workload whose MAC and IP addresses exist only in blue.
pub(crate) const BLUE_ONLY: Workload = Workload {
    mac: [0x02, 0xbb, 0, 0, 0, 0x77],
    v4: [10, 0, 0, 77],
    v6: v6(1, 0x77),
    host: HOST_B,
    ..DB
};
/// Unassigned MAC and IP addresses.
pub(crate) const UNASSIGNED: Workload = Workload {
    mac: [0x02, 0xcc, 0, 0, 0, 0x99],
    v4: [10, 0, 0, 99],
    v6: v6(1, 0x99),
    host: 0,
    ..DB
};

/// The host side of `WEB`'s link.
pub(crate) const HOST_SIDE: [u8; 6] = [0x02, 0xfa, 0, 0, 0, 1];
pub(crate) const BROADCAST: [u8; 6] = [0xff; 6];
pub(crate) const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
pub(crate) const ALL_NODES: [u8; 16] = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
pub(crate) const UNSPECIFIED: [u8; 16] = [0; 16];

/// The solicited-node multicast MAC and IPv6 address of `target` (RFC 4291 section 2.7.1).
pub(crate) fn solicited(target: [u8; 16]) -> ([u8; 6], [u8; 16]) {
    let [a, b, c] = [target[13], target[14], target[15]];
    (
        [0x33, 0x33, 0xff, a, b, c],
        [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c],
    )
}

impl Workload {
    /// The workload's IP addresses in map format.
    pub(crate) fn addresses(self) -> [Address; 3] {
        [mapped(self.v4), self.v6, link_local(self.mac)]
    }
}

/// The VNI of red's second segment, behind its router.
pub(crate) const GREEN: u32 = 101;
pub(crate) const ROUTER_MAC: [u8; 6] = [0x02, 0xdd, 0, 0, 0, 1];
pub(crate) const ROUTER_NUMBER: u32 = 5;
/// The router's addresses in red's first segment. `FAR_GATEWAY` has those in the second.
pub(crate) const GATEWAY: Workload = Workload {
    endpoint: 0,
    mac: ROUTER_MAC,
    v4: [10, 0, 0, 1],
    v6: v6(1, 1),
    host: datapath_common::ROUTER,
    ifindex: 0,
    flags: 0,
};
pub(crate) const FAR_GATEWAY: Workload = Workload {
    v4: [10, 0, 1, 1],
    v6: v6(2, 1),
    ..GATEWAY
};
/// A local workload in red's second segment.
pub(crate) const APP: Workload = Workload {
    endpoint: 14,
    mac: [0x02, 0xaa, 0, 0, 1, 0x14],
    v4: [10, 0, 1, 14],
    v6: v6(2, 0x14),
    ifindex: 6,
    ..API
};
/// A workload on host B in red's second segment.
pub(crate) const STORE: Workload = Workload {
    mac: [0x02, 0xaa, 0, 0, 1, 0x21],
    v4: [10, 0, 1, 21],
    v6: v6(2, 0x21),
    ..DB
};
/// Another workload on host B in that segment. With `STORE`, it gives a route two next hops.
pub(crate) const SHOP: Workload = Workload {
    mac: [0x02, 0xaa, 0, 0, 1, 0x22],
    v4: [10, 0, 1, 22],
    v6: v6(2, 0x22),
    ..DB
};
/// Unassigned addresses in red's second segment.
pub(crate) const VACANT: Workload = Workload {
    v4: [10, 0, 1, 99],
    v6: v6(2, 0x99),
    ..UNASSIGNED
};

impl Workload {
    /// The same workload with the router's MAC address, for routed frames.
    pub(crate) fn routed(self) -> Self {
        Self {
            mac: ROUTER_MAC,
            ..self
        }
    }

    /// The same workload with other IP addresses.
    pub(crate) fn with(self, v4: [u8; 4], v6: [u8; 16]) -> Self {
        Self { v4, v6, ..self }
    }
}

/// `WEB`'s port in the given segment.
pub(crate) fn port(vni: u32, domain: u32) -> Port {
    Port {
        domain,
        endpoint: WEB.endpoint,
        vni,
        flags: WEB.flags,
        slot: slot::station(vni, WEB.mac),
        mac: WEB.mac,
        host_mac: HOST_SIDE,
    }
}

/// The ID of the tests' set of flood targets in the `FLOODS` map.
pub(crate) const FLOOD_SET: u32 = 7;

/// A local workload as a flood target. Copies for it are really transmitted, on the loopback.
pub(crate) const fn member(workload: &Workload) -> FloodTarget {
    FloodTarget {
        kind: FLOOD_PORT,
        target: LOOPBACK,
        endpoint: workload.endpoint,
        zero: 0,
        groups: [0; 4],
    }
}

/// A peer as a flood target.
pub(crate) const fn member_host(host: u32) -> FloodTarget {
    FloodTarget {
        kind: FLOOD_PEER,
        target: host,
        endpoint: 0,
        zero: 0,
        groups: [0; 4],
    }
}

/// A segment of a domain, without a router.
pub(crate) fn segment(domain: u32) -> Segment {
    Segment {
        domain,
        flags: 0,
        mtu: MTU,
        router: 0,
        router_mac: [0; 6],
        zero: [0; 2],
        gateway4: [0; 16],
        gateway6: [0; 16],
        flood: 0,
        flood_targets: 0,
        zone: 0,
    }
}

/// This host's settings, without optional kernel features.
pub(crate) fn settings() -> Settings {
    Settings {
        ipv4: mapped(HERE_V4),
        ipv6: HERE_V6,
        port: VXLAN.into(),
        geneve_port: GENEVE.into(),
        mark: MARK,
        kernel: KERNEL_TRACE,
        vxlan_device: 0,
        geneve_device: 0,
    }
}
