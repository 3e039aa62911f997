//! Forwards BUM and non-IP frames (checks B and L).

use std::collections::{BTreeMap, BTreeSet};

use etherparse::Ethernet2HeaderSlice;

use super::admission::{Memory, Passenger};
use super::owner::{self, NO_GROUPS};
use super::policy::{self, End, Spoken};
use crate::forwarding::{Direction, Forwarding, Segment};
use crate::model::account::Account;
use crate::model::local::icmp_error::Stop;
use crate::model::parse::transport::Message;
use crate::model::port::Sender;
use crate::model::{ETHERNET, Reason, Verdict, is_group};
use crate::object::kinds::domain::DefaultPolicy;
use crate::types::name::{EndpointName, Mac};

/// Whether the MAC address is 01:80:c2:00:00:00 to 0f, which bridges never forward (IEEE 802.1Q section 8.6.3).
pub(crate) fn is_reserved(mac: [u8; 6]) -> bool {
    mac[..5] == [0x01, 0x80, 0xc2, 0, 0] && mac[5] < 0x10
}

/// Whether the ethertype is a VLAN tag.
pub(crate) fn is_tag(ether_type: u16) -> bool {
    matches!(ether_type, 0x8100 | 0x88a8)
}

/// Allows non-IP frames only if the default policy is allow (L1).
pub(crate) fn carries(domain: &Forwarding) -> Result<(), Reason> {
    if domain.default_policy == DefaultPolicy::Allow {
        Ok(())
    } else {
        Err(Reason::EtherType)
    }
}

/// The sender and protocol fields for the receivers' ingress rules; `None` if the frame bypasses rules.
pub(crate) type Asked<'a> = Option<(End<'a>, Spoken)>;

/// The local endpoints that get a copy, excluding the sender (B4).
pub(crate) fn receivers(
    domain: &Forwarding,
    segment: &Segment,
    sender: Option<Mac>,
    asked: Asked<'_>,
    account: &mut Account,
) -> BTreeSet<EndpointName> {
    let mut receivers = BTreeSet::new();
    let ports = domain
        .ports
        .iter()
        .filter(|(_, port)| port.vni == segment.vni && !port.options.standby);
    for (endpoint, port) in ports.filter(|(_, port)| Some(port.mac) != sender) {
        let station = owner::station(domain, port.vni, port.mac.octets());
        let local = |far: End<'_>| End {
            address: far.address,
            groups: station.map_or(&NO_GROUPS, |(_, station)| &station.groups),
            asked: true,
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
    pub(crate) fn everybody(
        &self,
        memory: &mut Memory,
        passenger: &Passenger<'_>,
        segment: &Segment,
        frame: &[u8],
    ) -> Result<Verdict, Stop> {
        let ip = passenger.ip;
        if passenger.transport.message() == Some(Message::Error) {
            return Err(Reason::Unrelated.into());
        }
        if owner::is_anothers(self.domain, self.port.vni, None, ip.destination) {
            return Err(Reason::DestinationAddress.into());
        }
        let end = |address, groups| End {
            address,
            groups,
            asked: true,
        };
        let source = end(ip.source, self.speaker().groups(self.domain));
        let what = passenger.spoken();
        memory.account.length = ip.packet.len();
        let ends = (source, end(ip.destination, &NO_GROUPS));
        if !policy::allows(self.domain, Direction::Egress, ends, what, &mut memory.account.audits) {
            return Err(Reason::Policy.into());
        }
        passenger.expect_replies(memory, frame);
        passenger.remember(memory);
        if ip.packet.len() > usize::from(segment.mtu) {
            return Err(Reason::Mtu.into());
        }
        Ok(self.spread(segment, frame, Some((source, what)), &mut memory.account)?)
    }

    /// Forwards a frame that bypasses policy rules: non-IP, ARP or ND (L2 to L7).
    pub(crate) fn plain(&self, memory: &mut Memory, segment: &Segment, frame: &[u8]) -> Result<Verdict, Stop> {
        let ethernet = Ethernet2HeaderSlice::from_slice(frame).map_err(|_| Reason::Truncated)?;
        let destination = ethernet.destination();
        let fits = frame.len() - ETHERNET <= usize::from(segment.mtu);
        if !is_group(destination) {
            if self.held(destination).is_some() {
                return Err(Reason::UnknownDestination.into());
            }
            let router = owner::router(self.domain, segment.vni);
            if router.is_some_and(|router| router.mac.octets() == destination) {
                return Err(Reason::RouterPort.into());
            }
            if let Some((_, station)) = owner::station(self.domain, segment.vni, destination) {
                let verdict = if fits {
                    self.carry(segment, station, frame.to_vec())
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
        Ok(self.spread(segment, frame, None, &mut memory.account)?)
    }

    /// Replicates a frame to local ports and remote hosts (B4 to B6).
    fn spread(
        &self,
        segment: &Segment,
        frame: &[u8],
        asked: Asked<'_>,
        account: &mut Account,
    ) -> Result<Verdict, Reason> {
        let endpoints = receivers(self.domain, segment, Some(self.port.mac), asked, account);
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
