//! Broadcast and multicast reach the whole network across hosts, and no other domain. A broadcast storm or port scan
//! does not disturb other endpoints. Wireshark finds no errors in the flooded copies and path probes that hosts send.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Error, Result, anyhow, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::flow::{End, retransmitted, tcp};
use fabric_tests::lab::{Lab, Underlay, Workload};
use fabric_tests::netns::{command, inside, run};
use fabric_tests::scenario::{on_lab, progress, step};
use fabric_tests::tshark::{Checksums, dissect};

const PORT: u16 = 7200;
const GROUP4: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
const GROUP6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0xfab, 1);
/// A listener's receive timeout.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of connections that bystanders open in each direction.
const CONNECTIONS: usize = 100;

pub(crate) fn main() -> ExitCode {
    on_lab(
        "groups",
        3,
        Underlay::Ipv4,
        vec![
            step("broadcast_reaches_all_hosts_and_no_other_domain", broadcast),
            step("multicast_reaches_group_members_on_all_hosts", multicast),
            step("wireshark_finds_no_errors_in_host_generated_packets", dissection),
            step("broadcast_storm_does_not_disturb_other_connections", storm),
            step("port_scan_does_not_disturb_other_connections", scan),
        ],
    )
}

fn listener(workload: &Workload, v4: bool) -> Result<UdpSocket> {
    inside(&workload.netns, || {
        let any: IpAddr = if v4 {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, PORT))?;
        socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
        match workload.ipv4 {
            IpAddr::V4(own) if v4 => socket.join_multicast_v4(&GROUP4, &own),
            _ => socket.join_multicast_v6(&GROUP6, nix::net::if_::if_nametoindex("eth0")?),
        }
        .with_context(|| format!("{} joins", workload.name))?;
        Ok(socket)
    })
}

/// Checks that a broadcast or multicast from `from` reaches all other workloads of its domain, and none of another.
fn reaches(lab: &Lab, from: &Workload, to: SocketAddr) -> Result<()> {
    let mut listeners = lab
        .workloads
        .iter()
        .filter(|workload| workload.name != from.name)
        .map(|workload| Ok((workload, listener(workload, to.is_ipv4())?)))
        .collect::<Result<Vec<_>>>()?;
    // Check other domains last, so that a leaked datagram has had time to arrive.
    listeners.sort_by_key(|(workload, _)| workload.domain != from.domain);
    let source = if to.is_ipv4() { from.ipv4 } else { from.ipv6 };
    let sender = inside(&from.netns, || {
        let socket = UdpSocket::bind((source, 0))?;
        if to.is_ipv4() {
            socket.set_broadcast(true)?;
        }
        Ok(socket)
    })?;
    let message = format!("from {} to {to}", from.name);
    let mut missing: Vec<&str> = lab.of_domain(&from.domain).map(|w| w.name.as_str()).collect();
    missing.retain(|name| *name != from.name);
    // The inner error is fatal: a violation must not be retried.
    eventually(&message, || {
        sender.send_to(message.as_bytes(), to)?;
        for (workload, receiver) in &listeners {
            let received = receives(receiver, &message);
            if received && workload.domain != from.domain {
                return Ok(Err(anyhow!(
                    "isolation is broken: {} received {message}",
                    workload.name
                )));
            }
            if received {
                missing.retain(|name| *name != workload.name);
            }
        }
        ensure!(missing.is_empty(), "not received by {missing:?}");
        Ok(Ok(()))
    })?
}

/// Whether this text arrives before the timeout. Skips other datagrams.
fn receives(receiver: &UdpSocket, message: &str) -> bool {
    let mut buffer = [0; 128];
    while let Ok(length) = receiver.recv(&mut buffer) {
        if buffer[..length] == *message.as_bytes() {
            return true;
        }
    }
    false
}

fn broadcast(lab: &Lab) -> Result<()> {
    ["red-web-1", "blue-web-2"]
        .iter()
        .try_for_each(|name| broadcast_from(lab, name))
}

fn broadcast_from(lab: &Lab, name: &str) -> Result<()> {
    for to in [Ipv4Addr::new(10, 0, 0, 255), Ipv4Addr::BROADCAST] {
        progress(format!("{name} to {to}"));
        reaches(lab, lab.workload(name)?, (to, PORT).into())?;
    }
    Ok(())
}

fn multicast(lab: &Lab) -> Result<()> {
    ["red-web-3", "blue-db-1"]
        .iter()
        .try_for_each(|name| multicast_from(lab, name))
}

fn multicast_from(lab: &Lab, name: &str) -> Result<()> {
    let from = lab.workload(name)?;
    let index = inside(&from.netns, || Ok(nix::net::if_::if_nametoindex("eth0")?))?;
    let v6 = std::net::SocketAddrV6::new(GROUP6, PORT, 0, index);
    progress(format!("{name} to {GROUP6}"));
    reaches(lab, from, v6.into())?;
    progress(format!("{name} to {GROUP4}"));
    let route = |what| run(Command::new("ip").args(["-n", &from.netns, "route", what, "239.0.0.0/8", "dev", "eth0"]));
    route("add")?;
    let reached = reaches(lab, from, (GROUP4, PORT).into());
    route("delete")?;
    reached
}

/// The kinds of tunnel packet that a host must send, with their tcpdump filters. The inner frame follows 8 bytes of UDP
/// and 8 of VXLAN, and a probe's type is at offset 3 of the probe header.
const HOST_PACKET_FILTERS: [(&str, &str); 5] = [
    ("path probes", "udp[12:4] = 0xfffffe00 and udp[33] = 1"),
    ("answers to path probes", "udp[12:4] = 0xfffffe00 and udp[33] = 2"),
    ("broadcast", "udp[16:4] = 0xffffffff"),
    ("multicast over IPv4", "udp[16:4] & 0xffffff00 = 0x01005e00"),
    ("multicast over IPv6", "udp[16:2] = 0x3333"),
];

/// Matches all tunnel packets except the self-test's GSO packets, whose checksums are left to the NIC. Those have the
/// top bit of their acknowledgement number set.
const CHECKSUMMED_FILTER: &str =
    "udp.port == 4789 and not (vxlan.vni == 16777214 and tcp.dstport == 1 and tcp.ack_raw >= 0x80000000)";

/// Dissects probes, probe replies and flooded copies on the underlay, and the startup self-test on loopback.
fn dissection(lab: &Lab) -> Result<()> {
    check_wireshark_flags_errors(lab)?;
    let own = lab.netns("fab1");
    let (outside, inside) = (Capture::start_full(&own, "eth0")?, Capture::start_full(&own, "lo")?);
    // Disable checksum offload, so that the packets are complete as on a real wire.
    let sender = &lab.workload("red-web-1")?.netns;
    let finish = |how| run(command(sender, "ethtool").args(["-K", "eth0", "tx", how]));
    finish("off")?;
    lab.sh(&["kill", "fab1"])?;
    lab.sh(&["start", "fab1"])?;
    multicast_from(lab, "red-web-1")?;
    broadcast_from(lab, "red-web-1")?;
    for (what, filter) in HOST_PACKET_FILTERS {
        eventually(what, || {
            let filter = format!("src host 192.0.2.1 and udp dst port 4789 and {filter}");
            ensure!(!outside.so_far(&filter)?.is_empty(), "none was sent");
            Ok(())
        })?;
    }
    eventually("the self-test passes", || {
        let test = &lab.json("fab1", &["status"])?["datapath"]["self_test"];
        ensure!(
            test["done"] == true && test["problems"] == serde_json::json!([]),
            "{test}"
        );
        Ok(())
    })?;
    finish("on")?;
    // The kernel omits transport checksums on loopback.
    for (capture, sums) in [(outside, Checksums::All), (inside, Checksums::Ip)] {
        let captured = capture.stop()?;
        let frames = dissect(&captured, CHECKSUMMED_FILTER, sums)?;
        progress(format!("{} tunnel packets on {}", frames.len(), captured.place));
        ensure!(!frames.is_empty(), "no tunnel packets on {}", captured.place);
        for frame in frames {
            let tunnel = frame.protocols.contains("udp:vxlan:eth:ethertype");
            ensure!(tunnel && frame.wrong.is_none(), "{}: {frame:?}", captured.place);
        }
    }
    Ok(())
}

/// Positive control: Wireshark must flag a tunnel packet with a truncated inner frame.
fn check_wireshark_flags_errors(lab: &Lab) -> Result<()> {
    let netns = lab.netns("underlay");
    let capture = Capture::start_full(&netns, "lo")?;
    let cut = [8, 0, 0, 0, 0, 0, 1, 0, 1, 2, 3];
    inside(&netns, || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        Ok(socket.send_to(&cut, (Ipv4Addr::LOCALHOST, 4789))?)
    })?;
    eventually("the packet is captured", || {
        ensure!(!capture.so_far("udp dst port 4789")?.is_empty(), "nothing was captured");
        Ok(())
    })?;
    let frames = dissect(&capture.stop()?, "vxlan and not icmp", Checksums::Ip)?;
    ensure!(frames.len() == 1 && frames[0].wrong.is_some(), "{frames:?}");
    Ok(())
}

/// Workloads that connect during the noise: a pair of the same domain on other hosts, and a pair on the same host.
const BYSTANDERS: [[&str; 2]; 2] = [["red-web-2", "red-web-3"], ["blue-web-1", "blue-db-1"]];

/// Runs `noise` in `red-web-1` while the bystanders open connections, which must have no retransmissions.
fn check_bystanders(lab: &Lab, noise: impl Fn(&AtomicBool) -> Result<u64> + Sync) -> Result<()> {
    let noisy = lab.workload("red-web-1")?;
    let mut ways = Vec::new();
    for [a, b] in BYSTANDERS {
        let (a, b) = (lab.workload(a)?, lab.workload(b)?);
        ways.extend([(a, b), (b, a)]);
    }
    ensure!(
        ways.iter().any(|(from, to)| [&from.host, &to.host] == [&noisy.host; 2]),
        "no bystander pair is on the noisy workload's host"
    );
    // Each bystander is the source of exactly one path, so it is counted once.
    let again = || {
        ways.iter()
            .try_fold(0, |sum, (from, _)| Ok::<_, Error>(sum + retransmitted(&from.netns)?))
    };
    let before = again()?;
    let stop = AtomicBool::new(false);
    let (made, done) = std::thread::scope(|scope| {
        let noise = scope.spawn(|| inside(&noisy.netns, || noise(&stop)));
        let mut done = Ok(());
        for _ in 0..CONNECTIONS {
            for (from, to) in &ways {
                done = done.and_then(|()| tcp(&End::of(from, from.ipv4), &End::of(to, from.ipv4), 1000));
            }
        }
        stop.store(true, Ordering::SeqCst);
        (noise.join(), done)
    });
    done?;
    let made = made.map_err(|_| anyhow::anyhow!("the noise thread panicked"))??;
    progress(format!(
        "{} connections beside {made} packets of noise",
        ways.len() * CONNECTIONS
    ));
    let twice = again()? - before;
    ensure!(made > 1000, "too little noise: {made} packets");
    ensure!(twice == 0, "{twice} segments were retransmitted");
    Ok(())
}

fn storm(lab: &Lab) -> Result<()> {
    let before = lab.dropped("fab1", "rate_limit")?;
    check_bystanders(lab, |stop| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_broadcast(true)?;
        let mut sent = 0;
        // Several times the burst of 10,000, however soon the connections are done.
        while sent < 50_000 || !stop.load(Ordering::SeqCst) {
            sent += u64::from(socket.send_to(b"storm", (Ipv4Addr::new(10, 0, 0, 255), 9)).is_ok());
        }
        Ok(sent)
    })?;
    let limited = lab.dropped("fab1", "rate_limit")? - before;
    ensure!(limited > 0, "the storm was not rate-limited");
    Ok(())
}

fn scan(lab: &Lab) -> Result<()> {
    let targets = [lab.workload("red-web-2")?.ipv4, lab.workload("red-web-3")?.ipv4];
    check_bystanders(lab, |stop| {
        let mut sent = 0;
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        for port in (1..=u16::MAX).cycle() {
            if stop.load(Ordering::SeqCst) {
                break;
            }
            for target in targets {
                // Each datagram creates a conntrack entry, whether or not the port is open.
                sent += u64::from(socket.send_to(b"scan", (target, port)).is_ok());
                if port % 64 == 0 {
                    let _ = TcpStream::connect_timeout(&(target, port).into(), Duration::from_millis(20));
                }
            }
        }
        Ok(sent)
    })
}
