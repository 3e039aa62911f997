//! Buffers a connection's first packet while its endpoint gets more SNAT ports, so that the client need not retransmit.

use std::sync::Arc;
use std::time::Duration;

use datapath::{PortId, Punted, Reason, ServiceSender};
use etherparse::checksum::Sum16BitWords;
use etherparse::{Ethernet2Header, IpNumber, IpSlice};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::shares::{Share, Shares};

/// Maximum number of buffered packets per endpoint.
const PER_ENDPOINT: usize = 8192;
const TOTAL: usize = 4 * PER_ENDPOINT;
/// How long a packet is buffered if the allocator does not know its endpoint yet. After that, TCP retransmits anyway.
const PATIENCE: Duration = Duration::from_secs(1);

/// A packet with its domain's permit.
type Buffered = (Punted, Share<u32>);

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
    waiting: std::collections::BTreeMap<u32, (Instant, Vec<Buffered>)>,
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
    pub(crate) fn push(&self, packet: Punted) {
        match (self.shares.try_acquire(&packet.domain), self.queue.try_reserve()) {
            (Some(share), Ok(slot)) => slot.send((packet, share)),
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

    fn keep(&mut self, (packet, share): Buffered) {
        let (_, packets) = self
            .waiting
            .entry(packet.endpoint)
            .or_insert_with(|| (Instant::now(), Vec::new()));
        match packets.len() {
            PER_ENDPOINT => count_drop(&self.sender, &packet),
            _ => packets.push((packet, share)),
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
        self.waiting.get(&endpoint).map_or(0, |(_, packets)| packets.len())
    }

    /// Reinjects the buffered packets of the endpoints that are not waiting for ports. If `port_of` finds no interface for an endpoint, its packets
    /// stay buffered for up to `PATIENCE` and are then dropped.
    pub(super) fn replay(&mut self, is_waiting: impl Fn(u32) -> bool, port_of: impl Fn(u32) -> Option<PortId>) {
        self.collect();
        self.waiting.retain(|endpoint, (since, packets)| {
            match port_of(*endpoint) {
                _ if is_waiting(*endpoint) => return true,
                Some(port) => packets.iter_mut().for_each(|(packet, _)| {
                    complete_checksum(&mut packet.frame);
                    self.sender.replay(port, &packet.frame);
                }),
                None if since.elapsed() < PATIENCE => return true,
                None => packets.iter().for_each(|(packet, _)| count_drop(&self.sender, packet)),
            }
            false
        });
    }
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
fn complete_checksum(frame: &mut [u8]) -> Option<()> {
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
