//! A tap as a workload's interface. The test plays the virtual machine.

use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};

use crate::lab::two_hosts;
use crate::rig::namespace::{DEADLINE, Namespace};
use crate::rig::tap::Tap;
use crate::wanted::{Workload, domain};

#[test]
fn vm_on_tap_reaches_remote_workload() {
    let (a, b) = two_hosts(true, false);
    let far = Namespace::new("far");
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    let vm = Workload::on_interface("vm", 1, &a, "tap0");
    let peer = Workload::in_namespace("far", 3, &b, &far);
    let (ours, theirs) = (vm.mac(100), peer.mac(100));
    let mut tap = a.namespace.enter(|| Tap::open_existing("tap0"));
    a.program(&domain("red", 100, &[&vm, &peer], &a, &[&b]));
    b.program(&domain("red", 100, &[&vm, &peer], &b, &[&a]));

    // An ARP request for 10.0.0.3 (RFC 826).
    let mut question = Vec::new();
    question.extend([[0xff; 6], ours].concat());
    question.extend([0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1]);
    question.extend([&ours[..], &[10, 0, 0, 1], &[0; 6], &[10, 0, 0, 3]].concat());
    tap.send(&question, &[]).expect("send the ARP request");
    let answer = tap
        .receive(DEADLINE, |frame| frame.get(12..14) == Some(&[0x08, 0x06]))
        .expect("an ARP answer");
    assert_eq!(
        answer.get(20..28),
        Some(&[&[0, 2], &theirs[..]].concat()[..]),
        "{answer:x?}"
    );

    let builder = PacketBuilder::ethernet2(ours, theirs).ipv4([10, 0, 0, 1], [10, 0, 0, 3], 64);
    let mut echo = Vec::new();
    builder
        .icmpv4_echo_request(7, 1)
        .write(&mut echo, b"through the fabric")
        .expect("a packet");
    tap.send(&echo, &[]).expect("send the echo request");
    let reply = tap.receive(DEADLINE, |frame| {
        let sliced = SlicedPacket::from_ethernet(frame);
        matches!(sliced.map(|s| s.transport), Ok(Some(TransportSlice::Icmpv4(icmp))) if icmp.type_u8() == 0)
    });
    let reply = reply.unwrap_or_else(|| panic!("no echo reply: {:?} {:?}", a.drops(), b.drops()));
    assert!(reply.ends_with(b"through the fabric"), "{reply:x?}");
    assert_eq!(
        reply.get(..12),
        Some(&[ours, theirs].concat()[..]),
        "the reply's MAC addresses"
    );
}
