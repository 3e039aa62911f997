//! TCP over an underlay that drops, reorders and duplicates packets.

use std::sync::atomic::Ordering;

use crate::relay::{Faults, RelayStats, while_relayed};
use crate::rig::namespace::{Namespace, must};
use crate::topology::{FAR, ONE, Topology};
use crate::traffic::streams_bytes;
use crate::underlay::{Tunnel, UNDERLAY};

const BYTES: usize = 1 << 20;

fn streams_arrive(way: Tunnel) {
    let (a, b, between) = (
        Namespace::without_dad("a"),
        Namespace::without_dad("b"),
        Namespace::without_dad("relay"),
    );
    for (host, end) in [(&a, "left"), (&b, "right")] {
        must(&format!(
            "ip link add {UNDERLAY} netns {} type veth peer name {end} netns {}",
            host.name, between.name
        ));
        between.sysctl(&format!("net/ipv6/conf/{end}/disable_ipv6"), "1");
        between.must(&format!("ip link set {end} up"));
    }
    let mut wire = Topology::of(way, a, b);
    for host in [&wire.a, &wire.b] {
        // Disable segmentation offload, so that faults hit individual packets.
        host.namespace
            .offload(UNDERLAY, &["tx", "off", "tso", "off", "gso", "off"]);
    }
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    let faults = Faults {
        lost: 10,
        late: 30,
        doubled: 10,
    };
    let done = RelayStats::default();
    while_relayed(&between, ["left", "right"], faults, &done, || {
        for (client, server, to) in [(&one, &far, FAR), (&far, &one, ONE)] {
            for address in to.addresses() {
                streams_bytes(client, server, address, BYTES);
            }
        }
    });
    println!("{done:?}");
    assert!(done.carried.load(Ordering::Relaxed) > 4 * BYTES as u64 / 1500);
    assert!(
        done.lost.load(Ordering::Relaxed) > 10 && done.late.load(Ordering::Relaxed) > 30,
        "{done:?}"
    );
}

#[test]
fn tcp_survives_loss_and_reordering_over_vxlan() {
    streams_arrive(Tunnel::over(false));
}

#[test]
fn tcp_survives_loss_and_reordering_over_geneve_ipv6() {
    streams_arrive(Tunnel::over(true).geneve());
}
