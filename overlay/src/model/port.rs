//! Processes frames from a workload (checks P).

use std::net::IpAddr;
use std::time::Duration;

use etherparse::Ethernet2HeaderSlice;
use membership::id::NodeId;

use super::local::icmp_error::{IcmpError, Rejection};
use super::local::{arp, nd};
use super::parse::ip::Ip;
use super::parse::transport::Transport;
use super::stage::admission::{CheckedPacket, HostState};
use super::stage::flood;
use super::stage::fragment::EntryPoint;
use super::stage::owner::{self, Owner, SenderKey};
use super::stage::policy::End;
use super::stage::route::{self, Forwarded, Routed};
use super::{ARP, ETHERNET, Host, Ingress, Reason, Verdict, is_multicast_mac, provider};
use crate::forwarding::{FdbEntry, Forwarding, Location, Port, Segment};
use crate::types::name::Mac;

/// The tunnel overhead without the outer IP header: inner Ethernet 14, UDP 8, VXLAN or Geneve 8.
const TUNNEL_OVERHEAD: usize = 14 + 8 + 8;

/// The local endpoint that sends a frame, with its host and domain.
#[derive(Debug)]
pub(crate) struct Sender<'a> {
    pub(super) host: &'a Host,
    pub(super) ingress: &'a Ingress,
    pub(super) domain: &'a Forwarding,
    pub(super) port: &'a Port,
    /// The port's MAC address, or the additional one that the frame comes from.
    pub(super) mac: Mac,
}

impl<'a> Sender<'a> {
    /// Looks up the port, which must be programmed and not on standby (P1).
    pub(super) fn of(host: Option<&'a Host>, ingress: &'a Ingress) -> Result<Self, Reason> {
        let host = host.ok_or(Reason::UnknownPort)?;
        let domain = host.domains.get(&ingress.domain).ok_or(Reason::UnknownPort)?;
        let port = domain
            .ports
            .get(&ingress.endpoint)
            .filter(|port| !port.options.standby)
            .ok_or(Reason::UnknownPort)?;
        Ok(Self {
            host,
            ingress,
            domain,
            port,
            mac: port.mac,
        })
    }

    /// Switches to the frame's source MAC address, if the endpoint holds it (P3).
    pub(super) fn with_source(self, frame: &[u8]) -> Self {
        let source = frame
            .get(6..12)
            .and_then(|source| self.own_mac(source.try_into().ok()?));
        Self {
            mac: source.unwrap_or(self.mac),
            ..self
        }
    }

    /// The MAC address, if it is one of the endpoint's.
    pub(super) fn own_mac(&self, mac: [u8; 6]) -> Option<Mac> {
        let (mac, station) = owner::fdb_lookup(self.domain, self.port.vni, mac)?;
        (station.endpoint == self.ingress.endpoint).then_some(mac)
    }

    /// Whether the address is in any FDB entry's allowed prefixes, so that a workload may answer ARP or ND for it.
    pub(super) fn is_in_allowed_prefix(&self, address: IpAddr) -> bool {
        !owner::is_mapped(address) && Owner::by_prefix(self.domain, self.port.vni, address).is_some()
    }

    /// The sender's FDB key.
    pub(super) fn fdb_key(&self) -> SenderKey {
        let (vni, mac) = (self.port.vni, self.mac);
        SenderKey { vni, mac }
    }

    /// Whether the sender may use this source address.
    pub(super) fn may_use(&self, address: IpAddr) -> bool {
        self.fdb_key().may_use(self.domain, address)
    }

    /// Whether the address is one of the sender's own, not counting allowed prefixes.
    pub(super) fn owns_exactly(&self, address: IpAddr) -> bool {
        self.owner(address).is_some_and(|owner| owner.mac() == self.mac)
    }

    /// The exact owner of an address in the sender's segment.
    pub(super) fn owner(&self, address: IpAddr) -> Option<Owner<'a>> {
        Owner::exact(self.domain, self.port.vni, address)
    }

    /// Whether the MAC address belongs to a remote endpoint in the sender's segment.
    pub(super) fn is_remote_mac(&self, mac: [u8; 6]) -> bool {
        let station = owner::fdb_lookup(self.domain, self.port.vni, mac);
        station.is_some_and(|(_, station)| station.place != Location::Here)
    }

    /// The FDB entry for all machines, on a provider network.
    pub(super) fn machines(&self) -> Option<&'a FdbEntry> {
        self.segment().ok()?.services.provider.as_ref()?;
        self.domain.stations.get(&(self.port.vni, Mac::MACHINES))
    }

    fn segment(&self) -> Result<&'a Segment, Reason> {
        let segment = self.domain.networks.get(&self.port.network);
        segment
            .filter(|segment| segment.vni == self.port.vni)
            .ok_or(Reason::UnknownVni)
    }

    /// Validates and forwards a frame (P2 to P22).
    pub(super) fn send(&self, memory: &mut HostState, frame: &[u8], now: Duration) -> Result<Verdict, Rejection> {
        let ethernet = Ethernet2HeaderSlice::from_slice(frame).map_err(|_| Reason::Truncated)?;
        if ethernet.source() != self.mac.octets() {
            return Err(Reason::SourceMac.into());
        }
        let host_mac = self.ingress.host_mac.map(Mac::octets);
        if host_mac == Some(ethernet.destination()) {
            return Err(Reason::HostLink.into());
        }
        let segment = self.segment()?;
        let (destination, ether_type) = (ethernet.destination(), ethernet.ether_type().0);
        if flood::is_reserved(destination) {
            return Err(Reason::Multicast.into());
        }
        if flood::is_vlan_tag(ether_type) {
            return Err(Reason::EtherType.into());
        }
        let (packet, is_provider) = (&frame[ETHERNET..], self.machines().is_some());
        if ether_type == ARP {
            let answer = arp::answer(self, segment.flood, destination, packet)?;
            return answer.map_or_else(|| self.forward_without_rules(memory, segment, frame), Ok);
        }
        let Some(ip) = Ip::of(ether_type, packet)? else {
            if ether_type != provider::RARP || !is_provider {
                flood::check_non_ip(self.domain)?;
            }
            return self.forward_without_rules(memory, segment, frame);
        };
        if is_provider && provider::is_dhcp_request(&ip, destination) {
            return self.forward_without_rules(memory, segment, frame);
        }
        self.check_source(&ip, destination)?;
        if ip
            .transport()
            .is_some_and(|of| of.is_ra_or_dhcp_reply(ip.source.is_ipv4()))
            && !self.fdb_key().may_serve_dhcp(self.domain)
        {
            return Err(Reason::RogueServer.into());
        }
        if let Some(message) = ip.icmpv6().filter(|message| matches!(message[0], 135 | 136)) {
            let answer = nd::answer(self, segment.flood, destination, &ip, message)?;
            return answer.map_or_else(|| self.forward_without_rules(memory, segment, frame), Ok);
        }
        if is_provider && provider::is_link_control(&ip, destination) {
            return self.forward_without_rules(memory, segment, frame);
        }
        let entry_point = EntryPoint::Port(self.ingress.endpoint.clone());
        let group = is_multicast_mac(destination);
        let checked = CheckedPacket::check(memory, self.domain, entry_point, (&ip, group), now)?;
        if group || (segment.flood && !is_provider && self.is_unknown(destination)) {
            return self.flood_ip(memory, &checked, segment, frame);
        }
        let onward = match self.route_or_switch(&checked, segment, destination, frame)? {
            Routed::Answered(verdict) => return Ok(verdict),
            Routed::Forward(onward) => onward,
        };
        self.admit(memory, &checked, &onward)?;
        self.output(&ip, onward)
    }

    /// Source address anti-spoofing (P9).
    fn check_source(&self, ip: &Ip<'_>, destination: [u8; 6]) -> Result<(), Reason> {
        if may_have_unspecified_source(ip, destination) || self.may_use(ip.source) {
            Ok(())
        } else {
            Err(Reason::SourceAddress)
        }
    }

    /// Whether the MAC address is neither in the segment's FDB nor the router's.
    fn is_unknown(&self, mac: [u8; 6]) -> bool {
        let router = owner::router(self.domain, self.port.vni);
        let routed = router.is_some_and(|router| router.mac.octets() == mac);
        !routed && owner::fdb_lookup(self.domain, self.port.vni, mac).is_none() && mac != self.mac.octets()
    }

    /// Routes or switches a unicast frame (P14, P15).
    fn route_or_switch(
        &self,
        packet: &CheckedPacket<'_>,
        segment: &'a Segment,
        destination: [u8; 6],
        frame: &[u8],
    ) -> Result<Routed<'a>, Rejection> {
        let vni = segment.vni;
        let router = owner::router(self.domain, vni);
        if let Some(router) = router.filter(|router| router.mac.octets() == destination) {
            return route::route(self, router, packet, frame);
        }
        if let Some(station) = self.machines().filter(|_| self.is_unknown(destination)) {
            return Ok(Routed::Forward(Forwarded {
                segment,
                station,
                frame: frame.to_vec(),
            }));
        }
        let station = owner::fdb_lookup(self.domain, vni, destination).filter(|_| self.own_mac(destination).is_none());
        let (mac, station) = station.ok_or(Reason::UnknownDestination)?;
        if owner::has_other_owner(self.domain, vni, Some(mac), packet.ip.destination) {
            return Err(Reason::DestinationAddress.into());
        }
        Ok(Routed::Forward(Forwarded {
            segment,
            station,
            frame: frame.to_vec(),
        }))
    }

    /// Applies conntrack and policy (P16, P17).
    fn admit(&self, memory: &mut HostState, packet: &CheckedPacket<'_>, onward: &Forwarded<'_>) -> Result<(), Reason> {
        let ip = packet.ip;
        let source = End {
            address: ip.source,
            groups: self.fdb_key().groups(self.domain),
            evaluated: true,
        };
        let destination = End {
            address: ip.destination,
            groups: match onward.station.place {
                Location::Unknown => provider::machine_groups(self.domain, self.port.vni, ip.destination),
                _ => &onward.station.groups,
            },
            evaluated: onward.station.place == Location::Here,
        };
        packet.admit(memory, self.fdb_key(), source, destination)
    }

    /// Checks the segment's MTU and outputs the frame (P18 to P22).
    fn output(&self, ip: &Ip<'_>, onward: Forwarded<'_>) -> Result<Verdict, Rejection> {
        let Forwarded {
            segment,
            station,
            frame,
        } = onward;
        if ip.packet.len() > usize::from(segment.mtu) {
            return Err(Rejection::with_error(Reason::Mtu, IcmpError::TooBig(segment.mtu)));
        }
        self.deliver_or_encapsulate(segment, station, frame)
    }

    /// Delivers a frame locally or encapsulates it (P19 to P22).
    pub(super) fn deliver_or_encapsulate(
        &self,
        segment: &Segment,
        station: &FdbEntry,
        frame: Vec<u8>,
    ) -> Result<Verdict, Rejection> {
        if self.machines().is_some() && station.place != Location::Here {
            return Ok(Verdict::Vlan {
                vni: segment.vni,
                endpoints: Default::default(),
                frame,
            });
        }
        let Location::Host(to) = station.place else {
            return Ok(Verdict::Deliver {
                domain: self.domain.domain.clone(),
                endpoint: station.endpoint.clone(),
                frame,
            });
        };
        let (source, destination) = self.path(to, frame.len())?;
        Ok(Verdict::Encapsulate {
            to,
            vni: segment.vni,
            source,
            destination,
            encapsulation: self.domain.encapsulation,
            frame,
        })
    }

    /// Whether there is a tunnel to a host, regardless of underlay routes.
    pub(super) fn has_tunnel(&self, to: NodeId) -> bool {
        let theirs = self.domain.hosts.get(&to);
        theirs.is_some_and(|theirs| self.host.tunnel_to(theirs).is_some())
    }

    /// Returns the tunnel's addresses, if the host is reachable and a frame of `length` bytes fits (P20, P21).
    pub(super) fn path(&self, to: NodeId, length: usize) -> Result<(IpAddr, IpAddr), Rejection> {
        let theirs = self.domain.hosts.get(&to).filter(|_| !self.host.unrouted.contains(&to));
        let ends = theirs
            .and_then(|theirs| self.host.tunnel_to(theirs))
            .ok_or(Reason::NoRoute)?;
        let around = TUNNEL_OVERHEAD + if ends.0.is_ipv4() { 20 } else { 40 };
        let path = self.host.vtep.as_ref().map_or(0, |ours| ours.underlay_mtu);
        let fits = usize::from(path).saturating_sub(around);
        if length - ETHERNET > fits {
            let mtu = u16::try_from(fits).unwrap_or(u16::MAX);
            return Err(Rejection::with_error(Reason::Mtu, IcmpError::TooBig(mtu)));
        }
        Ok(ends)
    }
}

/// Whether the packet may have an unspecified source address: a broadcast or multicast DHCP, MLD or ND message (P9).
pub(super) fn may_have_unspecified_source(ip: &Ip<'_>, destination: [u8; 6]) -> bool {
    let permitted = match ip.source {
        IpAddr::V4(_) => ip.transport().is_some_and(Transport::is_dhcp4_request),
        IpAddr::V6(_) => ip
            .icmpv6()
            .is_some_and(|message| matches!(message[0], 131 | 132 | 133 | 135 | 143)),
    };
    permitted && ip.source.is_unspecified() && is_multicast_mac(destination)
}
