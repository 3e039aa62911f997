//! A nested VXLAN tunnel between two workloads, as container networks use. The kernel marks its packets as encapsulated
//! before Fabric adds its own headers.

use std::net::{IpAddr, Ipv4Addr};

use crate::rig::namespace::Namespace;

/// The addresses of the two ends inside the tunnel.
pub(crate) const INSIDE: [Ipv4Addr; 2] = [Ipv4Addr::new(172, 16, 0, 1), Ipv4Addr::new(172, 16, 0, 9)];

/// Creates the tunnel between the given addresses of two workloads.
pub(crate) fn nest(one: (&Namespace, IpAddr), other: (&Namespace, IpAddr), mtu: usize) {
    for ((workload, local), (_, remote), inside) in [(one, other, INSIDE[0]), (other, one, INSIDE[1])] {
        let line = format!("link add inside0 mtu {mtu} type vxlan id 5 local {local} remote {remote} dstport 8472");
        workload.must(&format!("ip {line}"));
        workload.must(&format!("ip addr add {inside}/24 dev inside0"));
        workload.must("ip link set inside0 up");
    }
}
