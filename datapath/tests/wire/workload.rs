//! A workload: a namespace connected to a host by a veth pair.

use std::net::IpAddr;

use crate::identity::Identity;
use crate::rig::namespace::Namespace;

/// The MTU of workload interfaces.
pub(crate) const MTU: u32 = 1400;
/// The interface of every workload.
pub(crate) const INTERFACE: &str = "eth0";

/// Name of the host's end of a workload's link.
pub(crate) fn host_side(identity: Identity) -> String {
    format!("host{}-{}", identity.network, identity.number)
}

/// Creates a workload namespace and links it to a host. The host's end stays down.
pub(crate) fn create_workload(host: &Namespace, identity: Identity) -> Namespace {
    let workload = Namespace::without_dad("workload");
    link(host, &workload, identity, INTERFACE);
    workload
}

/// Connects a workload to a host with a veth pair. The host's end stays down.
pub(crate) fn link(host: &Namespace, workload: &Namespace, identity: Identity, interface: &str) {
    let (host_side, mac, mtu) = (host_side(identity), identity.mac_text(), MTU.to_string());
    host.must(&format!(
        "ip link add {host_side} type veth peer name {interface} address {mac} mtu {mtu} netns {}",
        workload.name
    ));
    workload.must(&format!("ip link set {interface} up"));
    for address in identity.addresses() {
        add_address(workload, interface, address);
    }
}

/// Gives an interface an address of a /16 or a /64.
pub(crate) fn add_address(namespace: &Namespace, interface: &str, address: IpAddr) {
    match address {
        IpAddr::V4(v4) => namespace.must(&format!("ip addr add {v4}/16 dev {interface}")),
        IpAddr::V6(v6) => namespace.must(&format!("ip addr add {v6}/64 dev {interface} nodad")),
    };
}
