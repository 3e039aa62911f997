//! Sends "tickle" ACKs, which make an idle TCP peer reply so that the datapath can reset its connection. A RST needs
//! the exact sequence number, and the peer's reply to an out-of-window ACK reveals it (RFC 9293 section 3.10.7.4).
//!
//! Linux's conntrack takes that ACK for invalid, so it passes no node port, NAT or usual firewall. It does pass a SYN-ACK, as
//! a late retransmission, and the peer answers that with the same reply (RFC 5961 section 4). Each tickle has both.

use std::net::IpAddr;
use std::os::fd::OwnedFd;

use aya::Ebpf;
use datapath_common::bgp::{BGP_UPLINK, EXPORT_MAC};
use datapath_common::gateway::{OnLink, Uplink};
use datapath_common::{ConnectionKey, NeighbourKey};
use etherparse::PacketBuilder;

use super::targets::Workload;
use crate::bpf::maps::elements;
use crate::bpf::service::{PortId, ServiceSender, packet_socket, send_frame};
use crate::error::Error;
use crate::monitor::gateway::export::STANDBY;
use crate::sys::map_handle::MapHandle;
use crate::table::tables::ip;

const TTL: u8 = 64;

#[derive(Debug)]
pub(super) struct Tickler {
    pub(super) sender: ServiceSender,
    outside: OwnedFd,
    uplinks: MapHandle<u64, Uplink>,
    on_link: MapHandle<NeighbourKey, OnLink>,
}

impl Tickler {
    pub(super) fn open(ebpf: &Ebpf, sender: ServiceSender) -> Result<Self, Error> {
        Ok(Self {
            sender,
            outside: packet_socket(0).map_err(Error::file("open", "a packet socket"))?,
            uplinks: elements(ebpf, "UPLINKS")?,
            on_link: elements(ebpf, "ON_LINK")?,
        })
    }

    /// Sends a tickle ACK to the local workload that is the source of `tuple`.
    pub(super) fn workload(&self, port: PortId, workload: &Workload, tuple: &ConnectionKey) {
        for frame in frames(workload.router_mac, workload.mac, tuple) {
            self.sender.send(port, &frame);
        }
    }

    /// Sends a tickle ACK to the outside client that is the source of `tuple`. Inactive gateway nodes do this too,
    /// because the active node has no entry for connections that have been idle since a failover.
    pub(super) fn client(&self, uplink: u64, tuple: &ConnectionKey) -> Result<(), Error> {
        if uplink == BGP_UPLINK {
            // The program on that device sends it by a learned route.
            if let Ok(ifindex) = nix::net::if_::if_nametoindex(STANDBY) {
                self.send(ifindex, frames(EXPORT_MAC, EXPORT_MAC, tuple));
            }
            return Ok(());
        }
        let Some(uplink) = self.uplinks.get(&uplink)?.filter(|it| it.ifindex != 0) else {
            return Ok(());
        };
        let neighbour = self.on_link.get(&NeighbourKey {
            vni: uplink.ifindex,
            address: tuple.source,
        })?;
        let next_hop = uplink.next_hops[usize::from(ip(tuple.source).is_ipv4())];
        let to = neighbour
            .map(|it| it.mac)
            .filter(|mac| *mac != [0; 6])
            .unwrap_or(next_hop);
        self.send(uplink.ifindex, frames(uplink.mac, to, tuple));
        Ok(())
    }

    fn send(&self, ifindex: u32, frames: [Vec<u8>; 2]) {
        for frame in frames {
            // If the frame is lost, the client is reset when it sends again.
            let _ = send_frame(&self.outside, ifindex, &frame);
        }
    }
}

/// Builds an ACK and a SYN-ACK addressed to the source of `tuple`, with arbitrary sequence and acknowledgement numbers.
fn frames(from: [u8; 6], to: [u8; 6], tuple: &ConnectionKey) -> [Vec<u8>; 2] {
    [false, true].map(|has_syn| {
        let ethernet = PacketBuilder::ethernet2(from, to);
        let packet = match (ip(tuple.destination), ip(tuple.source)) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), TTL),
            _ => ethernet.ipv6(tuple.destination, tuple.source, TTL),
        };
        let ack = packet
            .tcp(tuple.ports as u16, (tuple.ports >> 16) as u16, 0, u16::MAX)
            .ack(0);
        let (segment, mut frame) = (if has_syn { ack.syn() } else { ack }, Vec::new());
        segment.write(&mut frame, &[]).expect("it has no payload");
        frame
    })
}
