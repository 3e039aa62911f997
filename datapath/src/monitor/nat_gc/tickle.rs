//! Sends "tickle" ACKs, which make an idle TCP peer reply so that the datapath can reset its connection. A RST needs
//! the exact sequence number, and the peer's reply to an out-of-window ACK reveals it (RFC 9293 section 3.10.7.4).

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
        self.sender.send(port, &frame(workload.router_mac, workload.mac, tuple));
    }

    /// Sends a tickle ACK to the outside client that is the source of `tuple`. Inactive gateway nodes do this too,
    /// because the active node has no entry for connections that have been idle since a failover.
    pub(super) fn client(&self, uplink: u64, tuple: &ConnectionKey) -> Result<(), Error> {
        if uplink == BGP_UPLINK {
            // The program on that device sends it by a learned route.
            let frame = frame(EXPORT_MAC, EXPORT_MAC, tuple);
            let _ = nix::net::if_::if_nametoindex(STANDBY).and_then(|it| send_frame(&self.outside, it, &frame));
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
        // If the frame is lost, the client is reset when it sends again.
        let _ = send_frame(&self.outside, uplink.ifindex, &frame(uplink.mac, to, tuple));
        Ok(())
    }
}

/// Builds an ACK addressed to the source of `tuple`, with arbitrary sequence and acknowledgement numbers.
fn frame(from: [u8; 6], to: [u8; 6], tuple: &ConnectionKey) -> Vec<u8> {
    let ethernet = PacketBuilder::ethernet2(from, to);
    let packet = match (ip(tuple.destination), ip(tuple.source)) {
        (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), TTL),
        _ => ethernet.ipv6(tuple.destination, tuple.source, TTL),
    };
    let mut frame = Vec::new();
    let segment = packet
        .tcp(tuple.ports as u16, (tuple.ports >> 16) as u16, 0, u16::MAX)
        .ack(0);
    segment.write(&mut frame, &[]).expect("it has no payload");
    frame
}
