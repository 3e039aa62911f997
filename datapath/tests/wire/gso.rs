//! GSO packets through a tap with TSO (`IFF_VNET_HDR`), in both directions. The test plays the virtual machine, with
//! just enough TCP for a stream over a lossless link.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::thread;
use std::time::Duration;

use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TcpHeader, TcpOptionElement, TransportSlice};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::identity::Identity;
use crate::rig::namespace::{DEADLINE, Namespace};
use crate::rig::tap::create_tap;
use crate::topology::{FAR, ONE, TWO, Topology};
use crate::traffic::received;
use crate::underlay::{Tunnel, UNDERLAY};
use crate::workload::MTU;

nix::ioctl_write_int_bad!(
    /// Sets the offloads that the VM's device supports.
    tunsetoffload,
    nix::request_code_write!(b'T', 208, size_of::<u32>())
);

/// `TUN_F_CSUM`, `TUN_F_TSO4`, `TUN_F_TSO6`.
const OFFLOADS: i32 = 1 | 2 | 4;
/// The size of `struct virtio_net_hdr` (virtio 1.2 section 5.1.6), a tap's default header.
const HEADER: usize = 10;
const NEEDS_CHECKSUM: u8 = 1;
const TCP4: u8 = 1;
const TCP6: u8 = 4;
/// The retransmission timeout.
const RETRANSMIT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 5;
const ETHERNET: usize = 14;
const TCP: usize = 20;

/// A TCP packet read from the tap.
struct ReceivedPacket {
    /// The GSO segment size, or 0 for a non-GSO packet.
    segment: u16,
    sequence: u32,
    acknowledged: u32,
    syn: bool,
    fin: bool,
    payload: Vec<u8>,
}

/// The VM's end of a TCP connection.
struct Machine {
    tap: File,
    to: Identity,
    v6: bool,
    /// The local port. `port` is the remote one.
    local_port: u16,
    port: u16,
    sent: u32,
    /// The next expected sequence number.
    next: u32,
}

impl Machine {
    fn ip(&self) -> usize {
        if self.v6 { 40 } else { 20 }
    }

    /// The maximum segment size.
    fn mss(&self) -> usize {
        MTU as usize - self.ip() - TCP
    }

    /// Sends one packet of any size, with checksum and segmentation offloaded.
    fn send(&mut self, flags: &str, payload: &[u8]) {
        let mut tcp = TcpHeader::new(self.local_port, self.port, self.sent, 65_000);
        tcp.syn = flags.contains('S');
        tcp.fin = flags.contains('F');
        tcp.psh = !payload.is_empty();
        tcp.ack = flags.contains('A');
        tcp.acknowledgment_number = self.next;
        let link = PacketBuilder::ethernet2(ONE.mac(), self.to.mac());
        let ip = if self.v6 {
            link.ipv6(ONE.v6(), self.to.v6(), 64)
        } else {
            link.ipv4(ONE.v4(), self.to.v4(), 64)
        };
        if tcp.syn {
            let most = TcpOptionElement::MaximumSegmentSize(u16::try_from(self.mss()).expect("small"));
            tcp.set_options(&[most]).expect("it fits");
        }
        let counted = u32::from(tcp.syn) + u32::from(tcp.fin);
        let mut frame = Vec::new();
        ip.tcp_header(tcp).write(&mut frame, payload).expect("write to a Vec");
        let start = ETHERNET + self.ip();
        self.write_partial_checksum(&mut frame, start);
        let large = payload.len() > self.mss();
        let kind = match (large, self.v6) {
            (false, _) => 0,
            (true, false) => TCP4,
            (true, true) => TCP6,
        };
        let mut packet = vec![NEEDS_CHECKSUM, kind];
        for number in [start + TCP, if large { self.mss() } else { 0 }, start, 16] {
            packet.extend(u16::try_from(number).expect("small").to_ne_bytes());
        }
        packet.extend(frame);
        assert_eq!(self.tap.write(&packet).expect("write to the tap"), packet.len());
        let length = u32::try_from(payload.len()).expect("a packet");
        self.sent = self.sent.wrapping_add(length + counted);
    }

    /// Writes the pseudo-header sum into the checksum field, as checksum offload requires.
    fn write_partial_checksum(&self, frame: &mut [u8], start: usize) {
        let addresses = if self.v6 {
            ETHERNET + 8..ETHERNET + 40
        } else {
            ETHERNET + 12..ETHERNET + 20
        };
        let words = frame[addresses]
            .chunks(2)
            .map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
        let mut sum: u32 = words.sum::<u32>() + 6 + u32::try_from(frame.len() - start).expect("a packet");
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        frame[start + 16..start + 18].copy_from_slice(&u16::try_from(sum).expect("folded").to_be_bytes());
    }

    /// Sends one packet and retransmits it until it is acknowledged.
    fn deliver(&mut self, flags: &str, payload: &[u8]) -> ReceivedPacket {
        let before = self.sent;
        for _ in 0..ATTEMPTS {
            self.sent = before;
            self.send(flags, payload);
            while let Some(came) = self.receive(RETRANSMIT_TIMEOUT) {
                if came.acknowledged == self.sent {
                    return came;
                }
            }
        }
        panic!("{} bytes were not acknowledged", payload.len());
    }

    /// The next packet of the connection, within a deadline.
    fn receive(&mut self, deadline: Duration) -> Option<ReceivedPacket> {
        let timeout = PollTimeout::try_from(deadline).expect("timeout in range");
        let mut buffer = vec![0; 1 << 17];
        loop {
            let mut ready = [PollFd::new(self.tap.as_fd(), PollFlags::POLLIN)];
            if poll(&mut ready, timeout).expect("poll") == 0 {
                return None;
            }
            let length = self.tap.read(&mut buffer).expect("read a frame");
            if let Some(came) = self.read(&buffer[..length]) {
                return Some(came);
            }
        }
    }

    fn read(&self, packet: &[u8]) -> Option<ReceivedPacket> {
        let (header, frame) = packet.split_at(HEADER);
        let sliced = SlicedPacket::from_ethernet(frame).expect("a frame");
        let TransportSlice::Tcp(tcp) = sliced.transport? else {
            return None;
        };
        assert_eq!(matches!(sliced.net?, NetSlice::Ipv6(_)), self.v6);
        let segment = u16::from_ne_bytes([header[4], header[5]]);
        if header[1] != 0 {
            assert_eq!(
                header[1] & 0x7f,
                if self.v6 { TCP6 } else { TCP4 },
                "the GSO type is plain TCP"
            );
        }
        (tcp.destination_port() == self.local_port).then(|| ReceivedPacket {
            segment,
            sequence: tcp.sequence_number(),
            acknowledged: tcp.acknowledgment_number(),
            syn: tcp.syn(),
            fin: tcp.fin(),
            payload: tcp.payload().to_vec(),
        })
    }

    fn connect(&mut self) {
        let answer = self.deliver("S", b"");
        assert!(answer.syn, "expected a SYN-ACK");
        self.next = answer.sequence.wrapping_add(1);
        self.send("A", b"");
    }
}

/// Sends a few small packets, then GSO packets of various lengths. Returns the bytes sent.
fn upload(machine: &mut Machine) -> Vec<u8> {
    let most = machine.mss();
    let mut all = Vec::new();
    for length in [1, most - 1, most, most + 1, 2 * most, 10 * most + 7, 60_000] {
        let start = all.len();
        all.extend((start..start + length).map(|byte| (byte >> 8 ^ byte) as u8));
        machine.deliver("A", &all[start..]);
    }
    machine.deliver("AF", b"");
    all
}

/// Receives until the peer closes. Returns the stream and the size of the largest payload.
fn download(machine: &mut Machine) -> (Vec<u8>, usize) {
    let (mut all, mut largest) = (Vec::new(), 0);
    loop {
        let came = machine.receive(DEADLINE).expect("a packet arrives");
        if came.sequence != machine.next {
            machine.send("A", b"");
            continue;
        }
        assert!(
            came.payload.len() <= machine.mss() || came.segment != 0,
            "a GSO packet has no segment size"
        );
        largest = largest.max(came.payload.len());
        all.extend(&came.payload);
        let length = u32::try_from(came.payload.len()).expect("a packet");
        machine.next = machine.next.wrapping_add(length + u32::from(came.fin));
        machine.send("A", b"");
        if came.fin {
            return (all, largest);
        }
    }
}

fn machine(wire: &Topology, to: Identity, v6: bool, port: u16) -> Machine {
    let tap = wire.a.namespace.enter(|| {
        let tap = create_tap("tap0", libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR);
        // SAFETY: an integer of flags.
        unsafe { tunsetoffload(tap.as_raw_fd(), OFFLOADS) }.expect("TUNSETOFFLOAD");
        tap
    });
    Machine {
        tap,
        to,
        v6,
        local_port: 40_000,
        port,
        sent: 1_000,
        next: 0,
    }
}

fn to_workload(wire: &mut Topology, workload: &Namespace, identity: Identity, v6: bool) {
    let address = identity.addresses()[usize::from(v6)];
    let listener = workload.enter(|| TcpListener::bind(SocketAddr::new(address, 0)).expect("bind"));
    let port = listener.local_addr().expect("local address").port();
    let mut machine = machine(wire, identity, v6, port);
    wire.a.port(ONE, "tap0", 0);
    thread::scope(|scope| {
        let arrived = scope.spawn(|| received(&listener));
        machine.connect();
        let sent = upload(&mut machine);
        assert!(
            arrived.join().expect("thread panicked") == sent,
            "{address}: the uploaded data differs"
        );
    });

    let sent: Vec<u8> = (0..400_000).map(|byte| (byte >> 8 ^ byte) as u8).collect();
    machine.sent = 900_000;
    thread::scope(|scope| {
        let sender = scope.spawn(|| {
            let (mut stream, _): (TcpStream, _) = listener.accept().expect("a connection");
            stream.set_write_timeout(Some(DEADLINE)).expect("nonzero timeout");
            stream.write_all(&sent).expect("send");
        });
        machine.local_port += 1;
        machine.connect();
        let (arrived, largest) = download(&mut machine);
        sender.join().expect("thread panicked");
        assert_eq!(arrived.len(), sent.len());
        assert!(arrived == sent, "{address}: the downloaded data differs");
        // Decapsulated GSO packets keep their tunnel flags, so the kernel segments them before the tap.
        let whole = largest > machine.mss();
        assert!(
            whole || identity != TWO,
            "{address}: no GSO packet arrived, the largest had {largest} bytes"
        );
    });
}

#[test]
fn vm_with_tso_sends_and_receives_gso_packets() {
    for way in [Tunnel::over(false), Tunnel::over(true).geneve()] {
        for v6 in [false, true] {
            let mut wire = Topology::new(way);
            let (two, far) = (wire.a.workload(TWO), wire.b.workload(FAR));
            to_workload(&mut wire, &two, TWO, v6);
            to_workload(&mut wire, &far, FAR, v6);
            // Make the kernel segment the encapsulated packets.
            wire.a
                .namespace
                .offload(UNDERLAY, &["tx", "off", "tso", "off", "gso", "off"]);
            to_workload(&mut wire, &far, FAR, v6);
        }
    }
}

#[test]
fn tap_is_replaced_while_its_descriptor_is_still_open() {
    let host = Namespace::without_dad("tap");
    let open = || host.enter(|| create_tap("tap0", libc::IFF_TAP | libc::IFF_NO_PI));
    let (_inherited, old) = (open(), host.ifindex("tap0"));
    let _tap = open();
    assert_ne!(host.ifindex("tap0"), old);
}
