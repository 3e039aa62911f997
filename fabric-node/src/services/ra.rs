//! Router advertisements (RFC 4861, RFC 4191, RFC 8106).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use datapath::PortId;
use datapath::neighbour_frames::{ALL_NODES, ALL_NODES_MAC, nd};
use ipnet::IpNet;
use tokio::time::Instant;

use super::dhcp4::LEASE_SECONDS;
use super::dhcp6;
use super::frame::{dns_name, octets};
use crate::reconcile::directory::Workload;

const INTERVAL: Duration = Duration::from_secs(200);
/// The longest that RFC 4861 allows.
const ROUTER_SECONDS: u16 = 9000;
/// Keeps the advertisement within the smallest MTU.
const ROUTES_MAX: usize = 17;

const ADVERTISEMENT: u8 = 134;
const HOP_LIMIT: u8 = 64;
const MANAGED: u8 = 0x80;
const OTHER_CONFIGURATION: u8 = 0x40;
const ON_LINK: u8 = 0x80;
const AUTONOMOUS: u8 = 0x40;

pub(super) const SOURCE_LINK_ADDRESS: u8 = 1;
const PREFIX: u8 = 3;
const MTU: u8 = 5;
const ROUTE: u8 = 24;
const DNS_SERVERS: u8 = 25;
const DNS_SEARCH: u8 = 31;

/// What each endpoint was sent last, and when.
#[derive(Default)]
pub(super) struct Advertiser(HashMap<u32, (Vec<u8>, Instant)>);

impl Advertiser {
    /// Sends the advertisements that are due or have changed.
    pub(super) fn advertise(&mut self, workloads: &[Arc<Workload>], now: Instant, mut send: impl FnMut(PortId, &[u8])) {
        let mut before = std::mem::take(&mut self.0);
        for workload in workloads.iter().filter(|workload| !workload.port.options.standby) {
            let Some(frame) = frame(workload, ALL_NODES_MAC) else {
                continue;
            };
            let recent = before
                .remove(&workload.id.endpoint)
                .filter(|(sent, at)| *sent == frame && now < *at + INTERVAL);
            if recent.is_none() {
                send(workload.id, &frame);
            }
            self.0.insert(workload.id.endpoint, recent.unwrap_or((frame, now)));
        }
    }
}

/// The advertisement for a workload, if its network has DHCP for an IPv6 subnet.
pub(super) fn frame(workload: &Workload, to_mac: [u8; 6]) -> Option<Vec<u8>> {
    let network = &workload.network;
    let dhcp = network.services.dhcp.as_ref()?;
    let subnets = network.services.subnets.iter().filter_map(|subnet| subnet.ipv6());
    let subnets = subnets.filter(|it| dhcp.serves(it.addr().into()));
    subnets.clone().next()?;
    let router = if workload.port.gateways.iter().any(IpAddr::is_ipv6) && network.services.provider.is_none() {
        ROUTER_SECONDS
    } else {
        0
    };
    let lifetime = LEASE_SECONDS.to_be_bytes();
    // The reachable time and the retransmission timer are left unspecified.
    let mut body = vec![0; 8];
    body.extend(option(SOURCE_LINK_ADDRESS, &[&network.mac]));
    body.extend(option(MTU, &[&[0; 4], &network.mtu.to_be_bytes()]));
    for subnet in subnets {
        // Any other SLAAC address would fail anti-spoofing.
        let mut own = workload
            .port
            .addresses
            .keys()
            .filter(|it| IpNet::V6(subnet).contains(*it));
        let is_autonomous = own.any(|it| dhcp6::is_stateless(workload, dhcp, *it));
        body.extend(option(
            PREFIX,
            &[
                &[
                    subnet.prefix_len(),
                    if is_autonomous { ON_LINK | AUTONOMOUS } else { ON_LINK },
                ],
                &lifetime,
                &lifetime,
                &[0; 4],
                &subnet.addr().octets(),
            ],
        ));
    }
    for route in workload
        .port
        .options
        .routes
        .iter()
        .filter(|route| matches!(route, IpNet::V6(_)))
        .take(ROUTES_MAX)
    {
        body.extend(option(
            ROUTE,
            &[
                &[route.prefix_len(), 0, 0, 0],
                &router.to_be_bytes(),
                &octets(&[route.addr()], IpAddr::is_ipv6),
            ],
        ));
    }
    let dns = [
        (DNS_SERVERS, octets(&workload.resolvers(), IpAddr::is_ipv6)),
        (
            DNS_SEARCH,
            workload.search_domain().as_deref().map(dns_name).unwrap_or_default(),
        ),
    ];
    for (kind, data) in dns.iter().filter(|(_, data)| !data.is_empty()) {
        body.extend(option(*kind, &[&[0; 2], &lifetime, data]));
    }
    let [high, low] = if workload.port.options.no_default_route {
        [0; 2]
    } else {
        router.to_be_bytes()
    };
    let managed = if dhcp6::leased_addresses(workload, dhcp).is_empty() {
        0
    } else {
        MANAGED
    };
    Some(nd(
        (network.mac, network.services.link_local()),
        (to_mac, ALL_NODES),
        ADVERTISEMENT,
        [HOP_LIMIT, managed | OTHER_CONFIGURATION, high, low],
        &body,
    ))
}

/// An ND option, padded to units of eight bytes.
pub(super) fn option(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let data = parts.concat();
    let units = (2 + data.len()).div_ceil(8);
    let mut option = [&[kind, units as u8], &data[..]].concat();
    option.resize(8 * units, 0);
    option
}
