//! The segmentation offload self-test: checks that tunnelled TCP GSO packets reach peers intact, and validates incoming
//! test packets.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use etherparse::PacketBuilder;

use crate::lab::{Host, dropped, two_hosts};
use crate::rig::namespace::eventually;
use crate::wanted::domain;

/// The source and destination MAC address of test frames. `VXLAN_HEADER` is their VXLAN header.
const TEST_MAC: [u8; 6] = [0x02, 0xfa, 0xb0, 0, 0, 0];
const VXLAN_HEADER: [u8; 8] = [8, 0, 0, 0, 0xff, 0xff, 0xfe, 0];
/// Packets per test if the GSO packet stays unsegmented: that packet and eight single segments.
const PACKETS_PER_TEST: u64 = 9;

/// Two hosts that are peers, and the second one's tunnel address.
fn peered_hosts(v6: bool) -> (Host, Host, IpAddr) {
    let (a, b) = two_hosts(!v6, v6);
    a.apply(&domain("red", 100, &[], &a, &[&b]));
    b.apply(&domain("red", 100, &[], &b, &[&a]));
    let remote = b.ipv4.map_or_else(|| b.ipv6.expect("one of both").into(), IpAddr::from);
    (a, b, remote)
}

fn problems(host: &Host) -> Vec<String> {
    host.status().self_test.problems
}

/// Asserts that no test packet was counted as a drop.
fn assert_no_drops(host: &Host) {
    let drops = host.drops();
    let odd = |reason: &str| {
        ["device_", "probe_", "wrong_vtep"]
            .iter()
            .any(|part| reason.starts_with(part))
    };
    assert!(!drops.iter().any(|line| odd(line.reason)), "{drops:?}");
}

fn check_gso_arrives_intact(v6: bool) {
    // Three setups: veth defaults, software segmentation before the NIC, and that plus GRO on the receiver.
    for (offloads, gro) in [
        ("", ""),
        ("tx-udp_tnl-segmentation off", ""),
        ("tso off gso off", "gro on"),
    ] {
        let (a, b, remote) = peered_hosts(v6);
        for (host, features) in [(&a, offloads), (&b, gro)] {
            if !features.is_empty() {
                host.namespace.must(&format!("ethtool -K up0 {features}"));
            }
        }
        eventually(&format!("GSO packets arrive: {offloads}"), || {
            a.status().self_test.reached == [remote]
        });
        assert_eq!(problems(&a), Vec::<String>::new(), "{offloads}");
        eventually("the reverse test passes", || b.status().self_test.reached.len() == 1);
        assert_no_drops(&a);
        assert_no_drops(&b);
    }
}

#[test]
fn gso_packets_arrive_intact_over_ipv4() {
    check_gso_arrives_intact(false);
}

#[test]
fn gso_packets_arrive_intact_over_ipv6() {
    check_gso_arrives_intact(true);
}

/// Simulates a faulty NIC with an nftables rule on tunnelled GSO packets. The fault must be reported, and cleared after
/// the fix.
fn check_fault_is_reported_and_cleared(v6: bool, harm: &str, what: &str) {
    let (a, _b, remote) = peered_hosts(v6);
    a.namespace.run_with_stdin(
        "nft -f -",
        &format!(
            "add table inet broken
             add chain inet broken card {{ type filter hook output priority 0; }}
             add rule inet broken card udp dport 4789 udp length > 4000 {harm}"
        ),
    );
    eventually("the NIC is reported", || !problems(&a).is_empty());
    let [problem] = &problems(&a)[..] else {
        panic!("{:?}", problems(&a))
    };
    let remedy = "ethtool -K up0 tx-udp_tnl-segmentation off";
    for part in [&remote.to_string(), what, remedy] {
        assert!(problem.contains(part), "{problem}");
    }
    a.namespace.must("ethtool -K up0 tx-udp_tnl-segmentation off");
    a.namespace.must("nft delete table inet broken");
    eventually("the problem clears", || problems(&a).is_empty());
    assert_eq!(a.status().self_test.reached, [remote]);
}

#[test]
fn nic_that_drops_gso_packets_is_reported() {
    check_fault_is_reported_and_cleared(false, "drop", "0 of 8 segments arrived, while");
}

/// The sequence number follows the UDP, VXLAN, Ethernet and IPv6 headers and 4 bytes of the TCP header.
#[test]
fn nic_that_corrupts_sequence_numbers_is_reported() {
    check_fault_is_reported_and_cleared(true, "@th,592,32 set 77", "0 of 8 segments arrived, 1 were wrong");
}

/// The number of packets received on a host's tunnel device.
fn received(host: &Host, device: &str) -> u64 {
    let table = host.namespace.must("cat /proc/net/dev");
    let row = table
        .lines()
        .find_map(|line| line.trim().strip_prefix(&format!("{device}:")));
    let packets = row.and_then(|row| row.split_whitespace().nth(1));
    packets.expect("its counters").parse().expect("a number")
}

#[test]
fn peer_without_daemon_gives_no_test_result() {
    let (a, mut b) = two_hosts(true, false);
    let remote = IpAddr::from(b.ipv4.expect("over IPv4"));
    b.apply(&domain("red", 100, &[], &b, &[&a]));
    let device = |host: &Host| host.status().devices[0].name.clone();
    let of_b = device(&b);
    // After the kill the counter is stable: `b`'s device self-test has stopped, and `a` does not know `b` yet.
    b.kill();
    let before = received(&b, &of_b);
    a.apply(&domain("red", 100, &[], &a, &[&b]));
    eventually("a second test arrives, so the first was evaluated", || {
        received(&b, &of_b) >= before + 2 * PACKETS_PER_TEST
    });
    let test = a.status().self_test;
    assert_eq!((test.problems.len(), test.reached.len()), (0, 0), "{test:?}");
    b.open();
    b.apply(&domain("red", 100, &[], &b, &[&a]));
    // A new device triggers an early retest, however long the peer's daemon took to start.
    a.namespace.must(&format!("ip link del {}", device(&a)));
    eventually("the peer answers", || a.status().self_test.reached == [remote]);
    assert_no_drops(&b);
}

/// Sends frames on the probe VNI from one of a host's addresses.
fn send(from: &Host, address: [u8; 4], to: &Host, frames: Vec<Vec<u8>>) {
    let to = SocketAddr::from((to.ipv4.expect("over IPv4"), 4789));
    let sent = from.namespace.thread(async move || {
        let socket = UdpSocket::bind((IpAddr::from(address), 0)).expect("bind");
        for frame in frames {
            socket.send_to(&[&VXLAN_HEADER[..], &frame].concat(), to).expect("send");
        }
    });
    sent.join().expect("thread panicked");
}

#[test]
fn test_packets_are_validated_and_rate_limited() {
    let (a, b, remote) = peered_hosts(false);
    eventually("a test passed", || a.status().self_test.reached == [remote]);
    let (ours, theirs) = ([192, 0, 2, 1], [192, 0, 2, 2]);
    b.namespace.must("ip addr add 192.0.2.66/24 dev up0");
    let tcp = |source: [u8; 4]| {
        let builder = PacketBuilder::ethernet2(TEST_MAC, TEST_MAC).ipv4(source, ours, 64);
        let mut frame = Vec::new();
        let written = builder.tcp(0x4650, 1, 0, 1000).write(&mut frame, &[7; 100]);
        written.expect("write to a Vec");
        frame
    };
    let udp = || {
        let builder = PacketBuilder::ethernet2(TEST_MAC, TEST_MAC).ipv4(theirs, ours, 64);
        let mut frame = Vec::new();
        builder.udp(1, 2).write(&mut frame, &[7; 100]).expect("write to a Vec");
        frame
    };
    let mut to_somebody = tcp(theirs);
    to_somebody[5] = 1;
    let cut = |length: usize| tcp(theirs)[..length].to_vec();
    let malformed = "probe_malformed";
    let table = [
        ("a stranger", [192, 0, 2, 66], tcp([192, 0, 2, 66]), "unknown_vtep"),
        ("a forged source", theirs, tcp([192, 0, 2, 9]), "wrong_vtep"),
        ("no TCP", theirs, udp(), malformed),
        ("for another station", theirs, to_somebody, malformed),
        ("no whole IP header", theirs, cut(30), malformed),
        ("no whole Ethernet header", theirs, cut(10), malformed),
    ];
    for (what, address, frame, reason) in table {
        // Newer kernels drop this frame in the tunnel device.
        let by_device = || match what {
            "no whole IP header" => dropped(&a, "device_receive"),
            _ => 0,
        };
        let refused = || dropped(&a, reason) + by_device();
        let before = refused();
        send(&b, address, &a, vec![frame]);
        eventually(what, || refused() == before + 1);
    }
    // Truncated frames that pass the eBPF checks must not upset the daemon.
    send(&b, theirs, &a, vec![cut(34), cut(40), cut(60), tcp(theirs)]);
    send(&b, theirs, &a, vec![tcp(theirs); 100]);
    eventually("the rate limit drops packets", || dropped(&a, "probe_rate") > 0);
    let changes = a.status().self_test;
    assert_eq!((changes.problems.len(), changes.reached), (0, vec![remote]));
}
