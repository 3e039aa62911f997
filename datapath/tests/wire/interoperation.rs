//! Interoperability: Fabric's programs on one host, and Linux `vxlan` or Open vSwitch on the other.

use crate::host::Host;
use crate::identity::Identity;
use crate::linux_vtep;
use crate::open_vswitch::OpenVSwitch;
use crate::rig::namespace::Namespace;
use crate::topology::{FAR, ONE};
use crate::traffic::{echo_sizes, streams};
use crate::underlay::{A, B, Tunnel, UNDERLAY, configure_underlay, connect_hosts, peer};
use crate::workload::{INTERFACE, MTU, create_workload, host_side};

/// Disables all offloads.
const OFF: [&str; 10] = ["tx", "off", "rx", "off", "tso", "off", "gso", "off", "gro", "off"];
/// Disables the transmit offloads, which a reader of raw packets cannot handle.
const NO_TX_OFFLOADS: [&str; 6] = ["tx", "off", "tso", "off", "gso", "off"];

/// Host A and its workload `ONE`, a foreign host B and its workload `FAR`.
struct Mixed {
    a: Host,
    one: Namespace,
    far: Namespace,
    // Declared before `b`, so that it stops before its namespace is deleted.
    _switch: Option<OpenVSwitch>,
    b: Namespace,
}

impl Mixed {
    fn new(way: Tunnel, switch: impl FnOnce(&Namespace, &str) -> Option<OpenVSwitch>) -> Self {
        let (a, b) = (Namespace::without_dad("a"), Namespace::without_dad("b"));
        connect_hosts(&a, &b);
        configure_underlay(&a, A, UNDERLAY);
        let far = create_workload(&b, FAR);
        let port = host_side(FAR);
        let switch = switch(&b, &port);
        a.wait_until_up(UNDERLAY);
        b.wait_until_up(&port);
        let mut a = Host::new(a, A, way.geneve);
        a.peer(B, peer(&a.namespace, way, A, B));
        a.remote(FAR, B);
        let one = a.workload(ONE);
        Self {
            a,
            one,
            far,
            _switch: switch,
            b,
        }
    }

    /// Disables offloads on all interfaces.
    fn without_offloads(&self) {
        self.one.offload(INTERFACE, &OFF);
        self.far.offload(INTERFACE, &OFF);
        self.a.namespace.offload(&host_side(ONE), &OFF);
        self.a.namespace.offload(UNDERLAY, &OFF);
        self.b.offload(&host_side(FAR), &OFF);
        self.b.offload(UNDERLAY, &OFF);
    }

    fn exchange_traffic(&self, what: &str) {
        let before = self.a.drops();
        one_way(&format!("{what}: there"), &self.one, &self.far, FAR);
        one_way(&format!("{what}: back"), &self.far, &self.one, ONE);
        self.a.assert_no_drops_since(what, &before);
    }
}

fn one_way(what: &str, client: &Namespace, server: &Namespace, identity: Identity) {
    for address in identity.addresses() {
        println!("{what}: {address}");
        let headers = if address.is_ipv4() { 28 } else { 48 };
        let most = MTU as usize - headers;
        echo_sizes(client, server, address, [1, 100, most - 1, most, most + 1, 5000]);
        streams(client, server, address);
    }
}

fn linux(over_v6: bool) {
    let mixed = Mixed::new(Tunnel::over(over_v6), |b, port| {
        linux_vtep::set_up(b, over_v6, port);
        None
    });
    mixed.exchange_traffic("offloads on");
    mixed.without_offloads();
    mixed.exchange_traffic("offloads off");
}

#[test]
fn works_with_linux_vxlan_over_ipv4() {
    linux(false);
}

#[test]
fn works_with_linux_vxlan_over_ipv6() {
    linux(true);
}

fn open_vswitch(way: Tunnel) {
    let mixed = Mixed::new(way, |b, port| {
        // Do this first: a link change can flush the tunnel neighbours of Open vSwitch, which then drops packets.
        b.offload(port, &OFF);
        b.offload(UNDERLAY, &OFF);
        Some(OpenVSwitch::set_up(b, way, port))
    });
    // Open vSwitch reads raw packets, so senders must not leave their checksums to offload.
    mixed.far.offload(INTERFACE, &NO_TX_OFFLOADS);
    mixed.a.namespace.offload(UNDERLAY, &NO_TX_OFFLOADS);
    mixed.exchange_traffic("our offloads on");
    mixed.without_offloads();
    mixed.exchange_traffic("offloads off");
}

#[test]
fn works_with_open_vswitch_vxlan_over_ipv4() {
    open_vswitch(Tunnel::over(false));
}

#[test]
fn works_with_open_vswitch_vxlan_over_ipv6() {
    open_vswitch(Tunnel::over(true));
}

#[test]
fn works_with_open_vswitch_geneve_over_ipv4() {
    open_vswitch(Tunnel::over(false).geneve());
}

#[test]
fn works_with_open_vswitch_geneve_over_ipv6() {
    open_vswitch(Tunnel::over(true).geneve());
}
