//! Buffers a connection's first packet while its endpoint gets more SNAT ports, so that the client need not retransmit.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use datapath::{PortId, Punted, Reason, ServiceSender};
use etherparse::checksum::Sum16BitWords;
use etherparse::{Ethernet2Header, IpNumber, IpSlice, TcpSlice};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::shares::{Share, Shares};

/// Maximum number of buffered packets per endpoint.
const PER_ENDPOINT: usize = 8192;
const TOTAL: usize = 4 * PER_ENDPOINT;
/// TCP's initial retransmission timeout (RFC 6298). It also limits the wait for an endpoint that the allocator does not know.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_secs(1);

struct Buffered {
    packet: Punted,
    arrived: Instant,
    _share: Share<u32>,
}

/// The part of a SYN that its retransmissions repeat.
#[derive(PartialEq, Eq, Hash)]
struct Syn {
    destination: IpAddr,
    ports: [u16; 2],
    sequence: u32,
}

/// The sending half of the buffer, which accepts punted packets.
pub(crate) struct Hold {
    queue: mpsc::Sender<Buffered>,
    /// Divides the buffer among the domains.
    shares: Shares<u32>,
    sender: Arc<ServiceSender>,
}

/// The receiving half of the buffer, which stores packets by endpoint until they are replayed.
pub(crate) struct Held {
    queue: mpsc::Receiver<Buffered>,
    sender: Arc<ServiceSender>,
    waiting: BTreeMap<u32, Vec<Buffered>>,
}

pub(crate) fn channel(sender: Arc<ServiceSender>) -> (Hold, Held) {
    let (hold, held) = mpsc::channel(TOTAL);
    (
        Hold {
            queue: hold,
            shares: Shares::new(TOTAL),
            sender: sender.clone(),
        },
        Held {
            queue: held,
            sender,
            waiting: Default::default(),
        },
    )
}

impl Hold {
    /// Waits until the allocator has stopped. By then the datapath no longer punts packets that need a replay.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }

    pub(crate) fn push(&self, packet: Punted) {
        match (self.shares.try_acquire(&packet.domain), self.queue.try_reserve()) {
            (Some(share), Ok(slot)) => slot.send(Buffered {
                packet,
                arrived: Instant::now(),
                _share: share,
            }),
            _ => count_drop(&self.sender, &packet),
        }
    }
}

impl Held {
    /// Waits for a packet. Cancel-safe.
    pub(super) async fn receive(&mut self) {
        match self.queue.recv().await {
            Some(packet) => self.keep(packet),
            None => std::future::pending().await,
        }
    }

    fn keep(&mut self, buffered: Buffered) {
        let packets = self.waiting.entry(buffered.packet.endpoint).or_default();
        match packets.len() {
            PER_ENDPOINT => count_drop(&self.sender, &buffered.packet),
            _ => packets.push(buffered),
        }
    }

    fn collect(&mut self) {
        while let Ok(packet) = self.queue.try_recv() {
            self.keep(packet);
        }
    }

    /// The number of packets buffered for an endpoint.
    pub(super) fn count(&mut self, endpoint: u32) -> usize {
        self.collect();
        self.waiting.get(&endpoint).map_or(0, Vec::len)
    }

    /// Reinjects the buffered packets of the endpoints that are not waiting for ports. If `port_of` finds no interface for an
    /// endpoint, its packets stay buffered for up to [`RETRANSMISSION_TIMEOUT`] and are then dropped.
    pub(super) fn replay(&mut self, is_waiting: impl Fn(u32) -> bool, port_of: impl Fn(u32) -> Option<PortId>) {
        self.collect();
        self.waiting.retain(|endpoint, packets| {
            let port = port_of(*endpoint);
            if is_waiting(*endpoint) || port.is_none() && packets[0].arrived.elapsed() < RETRANSMISSION_TIMEOUT {
                return true;
            }
            let superseded = superseded(
                packets
                    .iter()
                    .map(|held| (&held.packet.frame[..], held.arrived.elapsed())),
            );
            for (Buffered { packet, .. }, is_superseded) in packets.iter_mut().zip(superseded) {
                match port.filter(|_| !is_superseded) {
                    Some(port) => {
                        complete_checksum(&mut packet.frame);
                        self.sender.replay(port, &packet.frame);
                    }
                    None => count_drop(&self.sender, packet),
                }
            }
            false
        });
    }
}

/// For each frame with its age, oldest first, whether it is a SYN that its client has retransmitted. A late copy would leave
/// the server with a half-open connection. The retransmission is buffered too, or has found a free port.
fn superseded<'a>(frames: impl DoubleEndedIterator<Item = (&'a [u8], Duration)>) -> Vec<bool> {
    let mut later = HashSet::new();
    let is_superseded =
        |(frame, age)| syn(frame).is_some_and(|syn| !later.insert(syn) || age >= RETRANSMISSION_TIMEOUT);
    let mut superseded = Vec::from_iter(frames.rev().map(is_superseded));
    superseded.reverse();
    superseded
}

fn syn(frame: &[u8]) -> Option<Syn> {
    let ip = IpSlice::from_slice(frame.get(Ethernet2Header::LEN..)?).ok()?;
    let tcp = TcpSlice::from_slice(ip.payload().payload).ok()?;
    (ip.payload_ip_number() == IpNumber::TCP && tcp.syn()).then(|| Syn {
        destination: ip.destination_addr(),
        ports: [tcp.source_port(), tcp.destination_port()],
        sequence: tcp.sequence_number(),
    })
}

fn count_drop(sender: &ServiceSender, packet: &Punted) {
    let port = PortId {
        domain: packet.domain,
        endpoint: packet.endpoint,
        ifindex: 0,
    };
    sender.count_drop(port, Reason::PortsExhausted, packet.length as usize);
}

/// Computes the TCP or UDP checksum, which the workload may have offloaded. The packet must have no IP options or
/// extension headers.
pub(crate) fn complete_checksum(frame: &mut [u8]) -> Option<()> {
    let packet = frame.get_mut(Ethernet2Header::LEN..)?;
    let ip = IpSlice::from_slice(packet).ok()?;
    let (protocol, length) = (ip.payload_ip_number(), ip.payload().payload.len());
    let addresses = if ip.ipv4().is_some() { 12..20 } else { 8..40 };
    let field = addresses.end
        + match protocol {
            IpNumber::TCP => 16,
            IpNumber::UDP => 6,
            _ => return None,
        };
    packet.get_mut(field..field + 2)?.fill(0);
    let sum = Sum16BitWords::new()
        .add_2bytes([0, protocol.0])
        .add_2bytes((length as u16).to_be_bytes())
        .add_slice(packet.get(addresses.start..addresses.end + length)?);
    packet[field..field + 2].copy_from_slice(&sum.to_ones_complement_with_no_zero().to_ne_bytes());
    Some(())
}

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;

    use super::*;

    #[test]
    fn only_the_current_copy_of_a_syn_is_replayed() {
        let ip = || PacketBuilder::ethernet2([2; 6], [4; 6]).ipv4([10, 0, 0, 1], [192, 0, 2, 1], 64);
        let [first, second, third] = [1, 2, 3].map(|port| {
            let mut frame = Vec::new();
            ip().tcp(port, 80, 7, 512).syn().write(&mut frame, &[]).unwrap();
            frame
        });
        let mut datagram = Vec::new();
        ip().udp(1, 53).write(&mut datagram, &[0xff; 20]).unwrap();
        let held = [
            (&datagram, 1500, false),
            (&first, 1200, true),
            // A busy daemon has read this one late.
            (&second, 900, true),
            (&third, 900, false),
            (&second, 100, false),
            (&datagram, 0, false),
        ];
        let frames = held
            .iter()
            .map(|(frame, age, _)| (&frame[..], Duration::from_millis(*age)));
        assert_eq!(superseded(frames), held.map(|(.., expected)| expected));
    }

    #[test]
    fn offloaded_checksums_are_completed() {
        let ethernet = || PacketBuilder::ethernet2([2; 6], [4; 6]);
        let (mut tcp, mut udp) = (Vec::new(), Vec::new());
        ethernet()
            .ipv4([10, 0, 0, 1], [192, 0, 2, 1], 64)
            .tcp(1, 2, 3, 4)
            .syn()
            .write(&mut tcp, &[])
            .unwrap();
        ethernet()
            .ipv6([1; 16], [2; 16], 64)
            .udp(1, 53)
            .write(&mut udp, b"odd")
            .unwrap();
        for (complete, field) in [(tcp, 50), (udp, 60)] {
            let mut frame = complete.clone();
            frame[field] ^= 0x55;
            complete_checksum(&mut frame).unwrap();
            assert_eq!(frame, complete);
        }
    }
}
