//! Forwards BUM and non-IP frames (checks B and L).

use std::collections::{BTreeMap, BTreeSet};

use etherparse::Ethernet2HeaderSlice;

use super::admission::{CheckedPacket, HostState};
use super::owner::{self, NO_GROUPS};
use super::policy::{self, End, MatchFields};
use crate::forwarding::{Direction, Forwarding, Port, Segment};
use crate::model::account::Account;
use crate::model::local::icmp_error::Rejection;
use crate::model::parse::transport::Message;
use crate::model::port::Sender;
use crate::model::{ETHERNET, Reason, Verdict, is_multicast_mac};
use crate::object::kinds::domain::DefaultPolicy;
use crate::types::name::{EndpointName, Mac};

/// Whether the MAC address is 01:80:c2:00:00:00 to 0f, which bridges never forward (IEEE 802.1Q section 8.6.3).
pub(crate) fn is_reserved(mac: [u8; 6]) -> bool {
    mac[..5] == [0x01, 0x80, 0xc2, 0, 0] && mac[5] < 0x10
}

/// Whether the ethertype is a VLAN tag.
pub(crate) fn is_vlan_tag(ether_type: u16) -> bool {
    matches!(ether_type, 0x8100 | 0x88a8)
}

/// Allows non-IP frames only if the default policy is allow (L1).
pub(crate) fn check_non_ip(domain: &Forwarding) -> Result<(), Reason> {
    if domain.default_policy == DefaultPolicy::Allow {
        Ok(())
    } else {
        Err(Reason::EtherType)
    }
}

/// The sender and protocol fields for the receivers' ingress rules; `None` if the frame bypasses rules.
pub(crate) type PolicyInput<'a> = Option<(End<'a>, MatchFields<'a>)>;

/// The local ports in a segment's flood list.
pub(crate) fn ports<'a>(
    domain: &'a Forwarding,
    segment: &Segment,
) -> impl Iterator<Item = (&'a EndpointName, &'a Port)> {
    let ports = domain.ports.iter();
    ports.filter(|(_, port)| port.vni == segment.vni && !port.options.standby)
}

/// The local endpoints that get a copy, excluding the sender (B4).
pub(crate) fn receivers(
    domain: &Forwarding,
    segment: &Segment,
    sender: Option<Mac>,
    asked: PolicyInput<'_>,
    account: &mut Account,
) -> BTreeSet<EndpointName> {
    let mut receivers = BTreeSet::new();
    for (endpoint, port) in ports(domain, segment).filter(|(_, port)| Some(port.mac) != sender) {
        let station = owner::fdb_lookup(domain, port.vni, port.mac.octets());
        let local = |far: End<'_>| End {
            address: far.address,
            groups: station.map_or(&NO_GROUPS, |(_, station)| &station.groups),
            evaluated: true,
        };
        let allowed = asked.is_none_or(|(far, what)| {
            let ends = (local(far), far);
            policy::allows(domain, Direction::Ingress, ends, what, &mut account.audits)
        });
        if allowed {
            receivers.insert(endpoint.clone());
        } else {
            account.copies.push((endpoint.clone(), Reason::Policy));
        }
    }
    receivers
}

impl Sender<'_> {
    /// Floods an IP packet, subject to policy (B1 to B6).
    pub(crate) fn flood_ip(
        &self,
        memory: &mut HostState,
        packet: &CheckedPacket<'_>,
        segment: &Segment,
        frame: &[u8],
    ) -> Result<Verdict, Rejection> {
        let ip = packet.ip;
        if packet.transport.message() == Some(Message::Error) {
            return Err(Reason::Unrelated.into());
        }
        if owner::has_other_owner(self.domain, self.port.vni, None, ip.destination) {
            return Err(Reason::DestinationAddress.into());
        }
        let end = |address, groups| End {
            address,
            groups,
            evaluated: true,
        };
        let source = end(ip.source, self.fdb_key().groups(self.domain));
        let what = packet.match_fields();
        memory.account.length = ip.packet.len();
        let ends = (source, end(ip.destination, &NO_GROUPS));
        if !policy::allows(self.domain, Direction::Egress, ends, what, &mut memory.account.audits) {
            return Err(Reason::Policy.into());
        }
        packet.expect_replies(memory, frame);
        packet.record_fragment(memory);
        if ip.packet.len() > usize::from(segment.mtu) {
            return Err(Reason::Mtu.into());
        }
        Ok(self.replicate(segment, frame, Some((source, what)), &mut memory.account)?)
    }

    /// Forwards a frame that bypasses policy rules: non-IP, ARP or ND (L2 to L7).
    pub(crate) fn forward_without_rules(
        &self,
        memory: &mut HostState,
        segment: &Segment,
        frame: &[u8],
    ) -> Result<Verdict, Rejection> {
        let ethernet = Ethernet2HeaderSlice::from_slice(frame).map_err(|_| Reason::Truncated)?;
        let destination = ethernet.destination();
        let fits = frame.len() - ETHERNET <= usize::from(segment.mtu);
        if !is_multicast_mac(destination) {
            if self.own_mac(destination).is_some() {
                return Err(Reason::UnknownDestination.into());
            }
            let router = owner::router(self.domain, segment.vni);
            if router.is_some_and(|router| router.mac.octets() == destination) {
                return Err(Reason::RouterPort.into());
            }
            if let Some(station) = owner::fdb_lookup(self.domain, segment.vni, destination)
                .map(|(_, station)| station)
                .or(self.machines())
            {
                let verdict = if fits {
                    self.deliver_or_encapsulate(segment, station, frame.to_vec())
                } else {
                    Err(Reason::Mtu.into())
                };
                // These frames never cause an ICMP error.
                return verdict.map_err(|stop| stop.reason.into());
            }
            if !segment.flood {
                return Err(Reason::UnknownDestination.into());
            }
        }
        if !fits {
            return Err(Reason::Mtu.into());
        }
        Ok(self.replicate(segment, frame, None, &mut memory.account)?)
    }

    /// Replicates a frame to local ports and remote hosts (B4 to B6).
    fn replicate(
        &self,
        segment: &Segment,
        frame: &[u8],
        asked: PolicyInput<'_>,
        account: &mut Account,
    ) -> Result<Verdict, Reason> {
        let endpoints = receivers(self.domain, segment, Some(self.port.mac), asked, account);
        if self.machines().is_some() {
            return Ok(Verdict::Vlan {
                vni: segment.vni,
                endpoints,
                frame: frame.to_vec(),
            });
        }
        let mut hosts = BTreeMap::new();
        for host in &segment.members {
            match self.path(*host, frame.len()) {
                Ok(ends) => {
                    hosts.insert(*host, ends);
                }
                // A host without a tunnel is not in the flood list, so no drop is counted.
                Err(_) if !self.has_tunnel(*host) => {}
                Err(stop) => account.copies.push((self.ingress.endpoint.clone(), stop.reason)),
            }
        }
        if endpoints.is_empty() && hosts.is_empty() {
            return Err(Reason::Multicast);
        }
        Ok(Verdict::Flood {
            vni: segment.vni,
            domain: self.domain.domain.clone(),
            endpoints,
            hosts,
            encapsulation: self.domain.encapsulation,
            frame: frame.to_vec(),
        })
    }
}
