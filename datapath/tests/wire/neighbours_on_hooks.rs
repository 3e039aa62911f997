//! Coexistence with third-party programs on the same hooks. One before Fabric's sees all packets, one after it sees
//! only non-Fabric packets, and forwarding is unaffected.

use std::net::UdpSocket;

use crate::counter::{Counter, Place};
use crate::rig::kernel_is_at_least;
use crate::rig::namespace::eventually;
use crate::topology::{FAR, ONE, Topology};
use crate::traffic::{echo_sizes, streams_bytes};
use crate::underlay::{A, Tunnel, UNDERLAY, address_text};
use crate::workload::host_side;

/// The allowance for the kernel's background packets.
const NOISE: u64 = 50;
const PACKETS: u64 = 300;

/// Returns the hook positions before and after Fabric's program. Like the daemon, the harness attaches it with tcx if
/// available, otherwise as a filter whose priority the kernel chooses.
fn places() -> (Place, Vec<Place>) {
    if kernel_is_at_least((6, 6)) {
        (Place::First, vec![Place::Last, Place::Filter(1)])
    } else {
        (Place::Filter(1), vec![Place::Filter(60_000)])
    }
}

/// Sends non-tunnel datagrams from host B to a closed port on host A.
fn send_non_tunnel_packets(wire: &Topology, v6: bool) {
    wire.b.namespace.enter(|| {
        let any = if v6 { "[::]:0" } else { "0.0.0.0:0" };
        let socket = UdpSocket::bind(any).expect("bind");
        for _ in 0..PACKETS {
            socket
                .send_to(b"not a tunnel's", (address_text(A, v6), 5000))
                .expect("send");
        }
    });
}

#[test]
fn third_party_programs_coexist_on_underlay() {
    for v6 in [false, true] {
        let mut wire = Topology::new(Tunnel::over(v6));
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
        let (before, behind) = places();
        let before = Counter::attached(&wire.a.namespace, UNDERLAY, before);
        let behind: Vec<Counter> = behind
            .into_iter()
            .map(|place| Counter::attached(&wire.a.namespace, UNDERLAY, place))
            .collect();
        send_non_tunnel_packets(&wire, v6);
        eventually("all counters see the non-tunnel packets", || {
            before.count() >= PACKETS && behind.iter().all(|counter| counter.count() >= PACKETS)
        });

        let counts = || behind.iter().map(Counter::count).collect::<Vec<_>>();
        let (seen_before, seen_behind) = (before.count(), counts());
        let sizes = vec![100; usize::try_from(PACKETS).expect("small count")];
        echo_sizes(&one, &far, FAR.v4().into(), sizes);
        streams_bytes(&far, &one, ONE.v6().into(), 100_000);
        assert!(
            before.count() >= seen_before + PACKETS,
            "the first program also sees tunnel packets"
        );
        for (count, seen) in counts().into_iter().zip(seen_behind) {
            assert!(
                count < seen + NOISE,
                "{} tunnel packets reached a later program",
                count - seen
            );
        }
        wire.assert_no_drops("among others");
    }
}

#[test]
fn third_party_programs_coexist_on_workload_interface() {
    let mut wire = Topology::new(Tunnel::over(false));
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    let (before, behind) = places();
    let before = Counter::attached(&wire.a.namespace, &host_side(ONE), before);
    let behind: Vec<Counter> = behind
        .into_iter()
        .map(|place| Counter::attached(&wire.a.namespace, &host_side(ONE), place))
        .collect();
    let sizes = vec![100; usize::try_from(PACKETS).expect("small count")];
    echo_sizes(&one, &far, FAR.v4().into(), sizes);
    streams_bytes(&one, &far, FAR.v6().into(), 100_000);
    assert!(
        before.count() >= PACKETS,
        "the first program sees all of the workload's packets"
    );
    for counter in &behind {
        assert_eq!(
            counter.count(),
            0,
            "a workload's packets must not reach a later program"
        );
    }
    wire.assert_no_drops("among others");
}
