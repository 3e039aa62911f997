//! Provider networks (checks V).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use etherparse::Ethernet2HeaderSlice;

use super::local::arp;
use super::parse::ip::{Fragment, Ip};
use super::port::may_have_unspecified_source;
use super::stage::admission::{CheckedPacket, HostState};
use super::stage::flood;
use super::stage::fragment::EntryPoint;
use super::stage::owner::{self, NO_GROUPS, Owner, SenderKey};
use super::stage::policy::End;
use super::tunnel::Arrival;
use super::{ARP, ETHERNET, Reason, Verdict, is_multicast_mac};
use crate::forwarding::{Forwarding, Group, Location};
use crate::types::name::{Mac, Vni};

pub(super) const RARP: u16 = 0x8035;

/// The groups of a machine that uses an address (V1).
pub(super) fn machine_groups(domain: &Forwarding, vni: Vni, address: IpAddr) -> &BTreeSet<Group> {
    match Owner::exact(domain, vni, address) {
        Some(_) => &NO_GROUPS,
        None => SenderKey {
            vni,
            mac: Mac::MACHINES,
        }
        .groups(domain),
    }
}

pub(super) fn is_dhcp_request(ip: &Ip<'_>, destination: [u8; 6]) -> bool {
    let ports = if ip.source.is_ipv4() {
        [0, 68, 0, 67]
    } else {
        [2, 34, 2, 35]
    };
    is_whole(ip)
        && is_multicast_mac(destination)
        && ip.transport().is_some_and(|transport| transport.protocol == 17)
        && ip.upper.starts_with(&ports)
}

pub(super) fn is_link_control(ip: &Ip<'_>, destination: [u8; 6]) -> bool {
    let is_mld_or_solicitation = ip.icmpv6().is_some_and(|message| matches!(message[0], 130..=133 | 143));
    let is_igmp = ip.source.is_ipv4() && ip.protocol == 2;
    is_whole(ip) && (is_from_server(ip) || (is_igmp || is_mld_or_solicitation) && is_multicast_mac(destination))
}

fn is_whole(ip: &Ip<'_>) -> bool {
    !matches!(ip.fragment, Fragment::First(..) | Fragment::Later { .. })
}

fn is_from_server(ip: &Ip<'_>) -> bool {
    ip.transport()
        .is_some_and(|transport| transport.is_ra_or_dhcp_reply(ip.source.is_ipv4()))
}

impl Arrival<'_> {
    /// Validates and delivers a frame from the VLAN (V5 to V9).
    pub(super) fn receive_from_vlan(
        &self,
        memory: &mut HostState,
        frame: &[u8],
        now: Duration,
    ) -> Result<Verdict, Reason> {
        let (domain, vni) = (self.domain, self.vni);
        let ethernet = Ethernet2HeaderSlice::from_slice(frame).map_err(|_| Reason::Truncated)?;
        let (source, destination, ether_type) = (ethernet.source(), ethernet.destination(), ethernet.ether_type().0);
        let group = is_multicast_mac(destination);
        if flood::is_reserved(destination)
            || if group {
                self.is_local(source)
            } else {
                !self.is_local(destination)
            }
        {
            return Ok(Verdict::Pass);
        }
        if self.is_local(source) || owner::router(domain, vni).is_some_and(|router| router.mac.octets() == source) {
            return Err(Reason::SourceMac);
        }
        if flood::is_vlan_tag(ether_type) {
            return Err(Reason::EtherType);
        }
        let Some(ip) = Ip::of(ether_type, &frame[ETHERNET..])? else {
            return match self.receiver_of_other(ether_type, destination, frame)? {
                Some(mac) => self.forward_without_rules(memory, mac, frame, None),
                None => Ok(Verdict::Pass),
            };
        };
        if is_from_server(&ip)
            && ip.icmpv6().is_none()
            && self.segment().is_some_and(|segment| segment.services.dhcp.is_some())
        {
            return Err(Reason::RogueServer);
        }
        if is_link_control(&ip, destination)
            || is_dhcp_request(&ip, destination)
            || ip.icmpv6().is_some_and(|message| matches!(message[0], 135..=137))
        {
            return self.forward_without_rules(memory, destination, frame, None);
        }
        let groups = match owner::fdb_lookup(domain, vni, source) {
            Some((mac, sender))
                if owner::may_use(domain, vni, mac, ip.source) || may_have_unspecified_source(&ip, destination) =>
            {
                &sender.groups
            }
            Some(_) => return Err(Reason::SourceAddress),
            None => machine_groups(domain, vni, ip.source),
        };
        let checked = CheckedPacket::check(memory, domain, EntryPoint::Tunnel(vni), (&ip, group), now)?;
        let Some((mac, station)) = self.receiver(memory, destination)? else {
            return self.flood_ip(memory, groups, &checked, frame);
        };
        if owner::has_other_owner(domain, vni, Some(mac), ip.destination) {
            return Err(Reason::DestinationAddress);
        }
        let sender = End {
            address: ip.source,
            groups,
            evaluated: false,
        };
        let receiver = End {
            address: ip.destination,
            groups: &station.groups,
            evaluated: true,
        };
        checked.admit(
            memory,
            SenderKey {
                vni,
                mac: Mac::MACHINES,
            },
            sender,
            receiver,
        )?;
        self.deliver(station, frame, None)
    }

    /// The MAC address by which a frame that is not IP is delivered, unless it concerns no local endpoint (V7).
    fn receiver_of_other(
        &self,
        ether_type: u16,
        destination: [u8; 6],
        frame: &[u8],
    ) -> Result<Option<[u8; 6]>, Reason> {
        let target = match ether_type {
            ARP => arp::requested(&frame[ETHERNET..])?.filter(|_| is_multicast_mac(destination)),
            RARP => return Ok(None),
            _ => flood::check_non_ip(self.domain).map(|()| None)?,
        };
        let Some(target) = target else {
            return Ok(Some(destination));
        };
        Ok(match Owner::exact(self.domain, self.vni, target) {
            Some(owner) => Some(owner.mac().octets()).filter(|mac| self.is_local(*mac)),
            None => Owner::by_prefix(self.domain, self.vni, target).map(|_| destination),
        })
    }

    fn is_local(&self, mac: [u8; 6]) -> bool {
        owner::fdb_lookup(self.domain, self.vni, mac).is_some_and(|(_, station)| station.place == Location::Here)
    }
}
