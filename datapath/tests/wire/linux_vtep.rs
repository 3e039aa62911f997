//! A foreign VTEP: a Linux `vxlan` device in a bridge, with a static FDB.

use crate::identity::VNI;
use crate::rig::namespace::Namespace;
use crate::topology::ONE;
use crate::underlay::{A, B, UNDERLAY, address_text, configure_underlay};

const PORT: &str = "4789";

/// Configures host B as a Linux VTEP. `port` is its workload's interface.
pub(crate) fn set_up(b: &Namespace, over_v6: bool, port: &str) {
    configure_underlay(b, B, UNDERLAY);
    // The interfaces below only bridge frames, so they need no IPv6.
    b.sysctl("net/ipv6/conf/default/disable_ipv6", "1");
    b.sysctl(&format!("net/ipv6/conf/{port}/disable_ipv6"), "1");
    let (vni, local, remote) = (VNI.to_string(), address_text(B, over_v6), address_text(A, over_v6));
    b.must("ip link add bridge0 type bridge");
    b.must("ip link set bridge0 type bridge mcast_snooping 0");
    // Fabric sends a zero outer UDP checksum (RFC 6935).
    let checksums = if over_v6 { "udp6zerocsumrx" } else { "" };
    b.must(&format!(
        "ip link add vxlan0 type vxlan id {vni} dstport {PORT} local {local} nolearning {checksums}"
    ));
    for interface in ["vxlan0", port] {
        b.must(&format!("ip link set {interface} master bridge0"));
        b.must(&format!("ip link set {interface} up"));
    }
    b.must("ip link set bridge0 up");
    let mac = ONE.mac_text();
    b.must(&format!("bridge fdb add {mac} dev vxlan0 master static"));
    for mac in [mac.as_str(), "00:00:00:00:00:00"] {
        b.must(&format!(
            "bridge fdb append {mac} dev vxlan0 dst {remote} self permanent"
        ));
    }
}
