//! Processes packets from a tunnel (checks T).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use etherparse::Ethernet2HeaderSlice;

use super::local::{arp, nd, probe};
use super::parse::ip::Ip;
use super::parse::transport::Message;
use super::parse::{geneve, vxlan};
use super::port::may_have_unspecified_source;
use super::stage::admission::{CheckedPacket, HostState};
use super::stage::flood::{self, PolicyInput};
use super::stage::fragment::EntryPoint;
use super::stage::owner::{self, NO_GROUPS, SenderKey, longest_match};
use super::stage::policy::End;
use super::stage::{origin, rewrite};
use super::{ARP, ETHERNET, Host, Reason, Tunnelled, Verdict, is_multicast_mac};
use crate::forwarding::{FdbEntry, Forwarding, Group, Location, Route, Segment};
use crate::object::kinds::domain::Encapsulation;
use crate::types::name::{Mac, Vni};

/// Length of a UDP header.
const UDP: usize = 8;
/// Length of a UDP header and a VXLAN or Geneve header.
const UDP_LENGTH_MIN: u16 = 8 + 8;
/// ECN codepoints (RFC 3168 section 5).
const NOT_ECT: u8 = 0;
const ECT_1: u8 = 1;
const ECT_0: u8 = 2;
const CE: u8 = 3;

/// The sender of an inner frame, according to its source MAC address.
enum Origin {
    Endpoint(Mac),
    Router,
}

impl Origin {
    /// The sending endpoint's MAC address; `None` for a routed frame.
    fn mac(&self) -> Option<Mac> {
        match self {
            Self::Endpoint(mac) => Some(*mac),
            Self::Router => None,
        }
    }
}

/// A frame from another host or machine, with its receiving host, domain and VNI.
pub(super) struct Arrival<'a> {
    pub(super) host: &'a Host,
    pub(super) domain: &'a Forwarding,
    pub(super) vni: Vni,
    /// `None` on a provider network.
    pub(super) tunnelled: Option<&'a Tunnelled<'a>>,
}

pub(super) fn from_tunnel(
    host: &Host,
    memory: &mut HostState,
    tunnelled: &Tunnelled<'_>,
    now: Duration,
) -> Result<Verdict, Reason> {
    host.hosts_at(tunnelled.source).next().ok_or(Reason::UnknownVtep)?;
    if tunnelled.fragment {
        return Err(Reason::OuterFragment);
    }
    if tunnelled.hops == 0 {
        return Err(Reason::OuterTtl);
    }
    if !tunnelled.checked {
        return Err(Reason::OuterChecksum);
    }
    let (header, behind) = tunnelled.payload.split_first_chunk().ok_or(Reason::Truncated)?;
    if tunnelled.length < UDP_LENGTH_MIN || tunnelled.room > UDP + tunnelled.payload.len() {
        return Err(Reason::Truncated);
    }
    if usize::from(tunnelled.length) != tunnelled.room {
        return Err(Reason::OuterLength);
    }
    let (number, frame) = match tunnelled.encapsulation {
        Encapsulation::Vxlan => vxlan::decapsulate(*header, behind, host.strict)?,
        Encapsulation::Geneve => geneve::decapsulate(*header, behind)?,
    };
    if number == probe::VNI && tunnelled.encapsulation == Encapsulation::Vxlan {
        return Err(probe::drop_reason(frame));
    }
    let vni = Vni::try_from(u64::from(number)).map_err(|_| Reason::UnknownVni)?;
    let domain = host
        .domain_of_vni(vni)
        .filter(|domain| domain.encapsulation == tunnelled.encapsulation);
    let arrival = Arrival {
        host,
        domain: domain.ok_or(Reason::UnknownVni)?,
        vni,
        tunnelled: Some(tunnelled),
    };
    memory.account.owner = Some((arrival.domain.domain.clone(), None));
    arrival.receive(memory, frame, now)
}

impl Arrival<'_> {
    /// Validates and delivers the inner frame (T6 to T21).
    fn receive(&self, memory: &mut HostState, frame: &[u8], now: Duration) -> Result<Verdict, Reason> {
        let ethernet = Ethernet2HeaderSlice::from_slice(frame).map_err(|_| Reason::Truncated)?;
        let (destination, ether_type) = (ethernet.destination(), ethernet.ether_type().0);
        let origin = self.origin(ethernet.source())?;
        if flood::is_reserved(destination) {
            return Err(Reason::Multicast);
        }
        if flood::is_vlan_tag(ether_type) {
            return Err(Reason::EtherType);
        }
        let packet = &frame[ETHERNET..];
        if ether_type == ARP {
            arp::check(self.domain, self.vni, origin.mac().ok_or(Reason::WrongVtep)?, packet)?;
            return self.forward_without_rules(memory, destination, frame, None);
        }
        let Some(ip) = Ip::of(ether_type, packet)? else {
            flood::check_non_ip(self.domain)?;
            origin.mac().ok_or(Reason::WrongVtep)?;
            return self.forward_without_rules(memory, destination, frame, None);
        };
        self.check_source(&origin, &ip, destination)?;
        if ip
            .transport()
            .is_some_and(|of| of.is_ra_or_dhcp_reply(ip.source.is_ipv4()))
            && !self
                .sender_key(&origin, ip.source)
                .is_some_and(|it| it.may_serve_dhcp(self.domain))
        {
            return Err(Reason::RogueServer);
        }
        if let Some(message) = ip.icmpv6().filter(|message| matches!(message[0], 135 | 136)) {
            let mac = origin.mac().ok_or(Reason::NeighbourSpoof)?;
            nd::check(self.domain, self.vni, mac, &ip, message)?;
            return self.forward_without_rules(memory, destination, frame, Some(&ip));
        }
        let group = is_multicast_mac(destination);
        let entry_point = EntryPoint::Tunnel(self.vni);
        let checked = CheckedPacket::check(memory, self.domain, entry_point, (&ip, group), now)?;
        let Some((mac, station)) = self.receiver(memory, destination)? else {
            let groups = self
                .sender_key(&origin, ip.source)
                .map_or(&NO_GROUPS, |sender| sender.groups(self.domain));
            return self.flood_ip(memory, groups, &checked, frame);
        };
        if owner::has_other_owner(self.domain, self.vni, Some(mac), ip.destination)
            && !self.is_routed_to_next_hop(&origin, &ip)
        {
            return Err(Reason::DestinationAddress);
        }
        // `check_source` has already verified that the sender exists.
        let sender_key = self.sender_key(&origin, ip.source).ok_or(Reason::WrongVtep)?;
        let source = End {
            address: ip.source,
            groups: sender_key.groups(self.domain),
            evaluated: false,
        };
        let receiver = End {
            address: ip.destination,
            groups: &station.groups,
            evaluated: true,
        };
        checked.admit(memory, sender_key, source, receiver)?;
        self.deliver(station, frame, Some(&ip))
    }

    /// Floods an IP packet to the local ports whose ingress rules allow it (T13).
    pub(super) fn flood_ip(
        &self,
        memory: &mut HostState,
        groups: &BTreeSet<Group>,
        packet: &CheckedPacket<'_>,
        frame: &[u8],
    ) -> Result<Verdict, Reason> {
        if packet.transport.message() == Some(Message::Error) {
            return Err(Reason::Unrelated);
        }
        let ip = packet.ip;
        if owner::has_other_owner(self.domain, self.vni, None, ip.destination) {
            return Err(Reason::DestinationAddress);
        }
        packet.expect_replies(memory, frame);
        packet.record_fragment(memory);

        let source = End {
            address: ip.source,
            groups,
            evaluated: false,
        };
        memory.account.length = ip.packet.len();
        self.replicate(memory, frame, Some(ip), Some((source, packet.match_fields())))
    }

    /// Delivers or floods a frame that bypasses policy rules: non-IP, ARP or ND.
    pub(super) fn forward_without_rules(
        &self,
        memory: &mut HostState,
        destination: [u8; 6],
        frame: &[u8],
        ip: Option<&Ip<'_>>,
    ) -> Result<Verdict, Reason> {
        match self.receiver(memory, destination)? {
            Some((_, station)) => self.deliver(station, frame, ip),
            None => self.replicate(memory, frame, ip, None),
        }
    }

    fn replicate(
        &self,
        memory: &mut HostState,
        frame: &[u8],
        ip: Option<&Ip<'_>>,
        asked: PolicyInput<'_>,
    ) -> Result<Verdict, Reason> {
        let segment = self.segment().ok_or(Reason::UnknownVni)?;
        if segment.members.is_empty() && flood::ports(self.domain, segment).next().is_none() {
            return Err(Reason::Multicast);
        }
        let frame = self.propagate_ecn(frame, ip)?;
        let endpoints = flood::receivers(self.domain, segment, None, asked, &mut memory.account);
        if endpoints.is_empty() {
            return Err(Reason::Multicast);
        }
        Ok(Verdict::Flood {
            vni: self.vni,
            domain: self.domain.domain.clone(),
            endpoints,
            hosts: BTreeMap::new(),
            encapsulation: self.domain.encapsulation,
            frame,
        })
    }

    pub(super) fn deliver(&self, station: &FdbEntry, frame: &[u8], ip: Option<&Ip<'_>>) -> Result<Verdict, Reason> {
        Ok(Verdict::Deliver {
            domain: self.domain.domain.clone(),
            endpoint: station.endpoint.clone(),
            frame: self.propagate_ecn(frame, ip)?,
        })
    }

    /// Propagates the outer ECN field to the inner frame (T20).
    fn propagate_ecn(&self, frame: &[u8], ip: Option<&Ip<'_>>) -> Result<Vec<u8>, Reason> {
        let Some(ip) = ip else { return Ok(frame.to_vec()) };
        let ecn = decapsulated(ip.ecn, self.tunnelled.map_or(NOT_ECT, |outer| outer.ecn)).ok_or(Reason::Ecn)?;
        Ok(if ecn == ip.ecn {
            frame.to_vec()
        } else {
            rewrite::with_ecn(frame, ip.source.is_ipv4(), ecn)
        })
    }

    /// The local FDB entry for a destination MAC address, or `None` if the frame is flooded.
    pub(super) fn receiver(&self, memory: &mut HostState, mac: [u8; 6]) -> Result<Option<(Mac, &FdbEntry)>, Reason> {
        if is_multicast_mac(mac) {
            return Ok(None);
        }
        let floods = self.segment().is_some_and(|segment| segment.flood);
        match self.destination(mac) {
            Err(Reason::UnknownDestination) if floods => Ok(None),
            Err(reason) => Err(reason),
            Ok((mac, station)) => {
                memory.account.owner = Some((self.domain.domain.clone(), Some(station.endpoint.clone())));
                Ok(Some((mac, station)))
            }
        }
    }

    pub(super) fn segment(&self) -> Option<&Segment> {
        self.domain.networks.values().find(|segment| segment.vni == self.vni)
    }

    /// Checks that the inner source MAC address is the router's or belongs to the sending host (T7).
    fn origin(&self, mac: [u8; 6]) -> Result<Origin, Reason> {
        if owner::router(self.domain, self.vni).is_some_and(|router| router.mac.octets() == mac) {
            return Ok(Origin::Router);
        }
        let station = owner::fdb_lookup(self.domain, self.vni, mac);
        let there = station.filter(|(_, station)| self.sent_by(station.place));
        there.map(|(mac, _)| Origin::Endpoint(mac)).ok_or(Reason::WrongVtep)
    }

    /// Source address anti-spoofing (T10).
    fn check_source(&self, origin: &Origin, ip: &Ip<'_>, destination: [u8; 6]) -> Result<(), Reason> {
        let may = match origin {
            Origin::Endpoint(mac) => {
                owner::may_use(self.domain, self.vni, *mac, ip.source) || may_have_unspecified_source(ip, destination)
            }
            Origin::Router => self.sender_key(origin, ip.source).is_some(),
        };
        if may { Ok(()) } else { Err(Reason::WrongVtep) }
    }

    /// Looks up the destination MAC address, which must be a local endpoint's (T15 to T17).
    fn destination(&self, mac: [u8; 6]) -> Result<(Mac, &FdbEntry), Reason> {
        if owner::router(self.domain, self.vni).is_some_and(|router| router.mac.octets() == mac) {
            return Err(Reason::NotHere);
        }
        let station = owner::fdb_lookup(self.domain, self.vni, mac);
        let (mac, station) = station.ok_or(Reason::UnknownDestination)?;
        if station.place == Location::Here {
            Ok((mac, station))
        } else {
            Err(Reason::NotHere)
        }
    }

    /// The sender's FDB key. For a routed frame it is found by reverse path lookup, and may be in another segment.
    fn sender_key(&self, origin: &Origin, source: IpAddr) -> Option<SenderKey> {
        match origin {
            Origin::Endpoint(mac) => Some(SenderKey {
                vni: self.vni,
                mac: *mac,
            }),
            Origin::Router => {
                let router = owner::router(self.domain, self.vni)?;
                origin::sender(self.domain, router, source, |place| self.sent_by(place))
            }
        }
    }

    /// Whether the frame was routed to a next hop rather than to its final destination.
    fn is_routed_to_next_hop(&self, origin: &Origin, ip: &Ip<'_>) -> bool {
        let router = owner::router(self.domain, self.vni).filter(|_| matches!(origin, Origin::Router));
        let route = router.and_then(|router| longest_match(&router.routes, ip.destination));
        matches!(route, Some(Route::Via(_)))
    }

    fn sent_by(&self, place: Location) -> bool {
        match place {
            Location::Here | Location::External(_) | Location::Unknown => false,
            Location::Host(node) => self
                .tunnelled
                .is_some_and(|outer| self.host.hosts_at(outer.source).any(|at| at == node)),
        }
    }
}

/// The inner ECN field after decapsulation (RFC 6040 figure 4), or `None` if the packet must be dropped.
fn decapsulated(inner: u8, outer: u8) -> Option<u8> {
    match (inner, outer) {
        (NOT_ECT, CE) => None,
        (ECT_0 | ECT_1, CE) => Some(CE),
        (ECT_0, ECT_1) => Some(ECT_1),
        (inner, _) => Some(inner),
    }
}
