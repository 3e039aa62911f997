//! DHCPv6 (RFC 8415). The port identifies the client, whatever its DUID.

use std::net::IpAddr;

use datapath::Reason;
use overlay::forwarding::SERVICE_LINK_LOCAL;
use overlay::object::services::Dhcp;

use super::dhcp4::LEASE_SECONDS;
use super::frame::{Envelope, dns_name, octets};
use crate::reconcile::directory::Workload;

const SOLICIT: u8 = 1;
const ADVERTISE: u8 = 2;
const REQUEST: u8 = 3;
const CONFIRM: u8 = 4;
const RENEW: u8 = 5;
const REBIND: u8 = 6;
const REPLY: u8 = 7;
const RELEASE: u8 = 8;
const DECLINE: u8 = 9;
const INFORMATION_REQUEST: u8 = 11;

const CLIENT_ID: u16 = 1;
const SERVER_ID: u16 = 2;
const IA_NA: u16 = 3;
const IA_ADDRESS: u16 = 5;
const PREFERENCE: u16 = 7;
const STATUS: u16 = 13;
const RAPID_COMMIT: u16 = 14;
const DNS_SERVERS: u16 = 23;
const DOMAIN_LIST: u16 = 24;
const IA_PD: u16 = 25;
const SNTP_SERVERS: u16 = 31;
const CLIENT_FQDN: u16 = 39;
const NTP_SERVER: u16 = 56;
const BOOT_FILE_URL: u16 = 59;

const SUCCESS: [u8; 2] = [0, 0];
const NO_ADDRESSES: [u8; 2] = [0, 2];
const NOT_ON_LINK: [u8; 2] = [0, 4];
const NO_PREFIXES: [u8; 2] = [0, 6];

/// The reply frame.
pub(super) fn answer(workload: &Workload, dhcp: &Dhcp, to: Envelope, message: &[u8]) -> Result<Vec<u8>, Reason> {
    let (&[kind, ref transaction @ ..], options) = message.split_first_chunk::<4>().ok_or(Reason::ServiceMalformed)?;
    let options = parse(options).ok_or(Reason::ServiceMalformed)?;
    let find = |code| options.iter().find(|option| option.0 == code).map(|option| option.1);
    // A DUID-LL that is the same on every host, so that a renewal succeeds after a migration.
    let duid = [&[0, 3, 0, 1, 2, 0][..], &workload.port.vni.get().to_be_bytes()].concat();
    // Section 16.
    match (kind, find(CLIENT_ID), find(SERVER_ID)) {
        (_, _, Some(server)) if server != duid => return Err(Reason::ServiceRefused),
        (SOLICIT | CONFIRM | REBIND, Some(_), None)
        | (REQUEST | RENEW | RELEASE | DECLINE, Some(_), Some(_))
        | (INFORMATION_REQUEST, ..) => {}
        _ => return Err(Reason::ServiceMalformed),
    }
    let (reply, extra) = match (kind, find(RAPID_COMMIT)) {
        (SOLICIT, None) => (ADVERTISE, option(PREFERENCE, &[u8::MAX])),
        (SOLICIT, Some(_)) => (REPLY, option(RAPID_COMMIT, &[])),
        _ => (REPLY, Vec::new()),
    };
    let associations = options
        .iter()
        .filter(|option| matches!(option.0, IA_NA | IA_PD))
        .map(Association::parse);
    let associations: Vec<_> = associations.collect::<Option<_>>().ok_or(Reason::ServiceMalformed)?;
    let body = match kind {
        CONFIRM if associations.iter().any(|it| it.foreign(workload).next().is_some()) => option(STATUS, &NOT_ON_LINK),
        CONFIRM | RELEASE | DECLINE => option(STATUS, &SUCCESS),
        INFORMATION_REQUEST => configuration(workload, dhcp),
        _ => [
            leases(workload, &associations, matches!(kind, RENEW | REBIND)),
            configuration(workload, dhcp),
        ]
        .concat(),
    };
    let client = find(CLIENT_ID).map(|id| option(CLIENT_ID, id)).unwrap_or_default();
    let envelope = Envelope {
        from_mac: workload.network.mac,
        from: (SERVICE_LINK_LOCAL, 547).into(),
        to: (to.to.ip(), 546).into(),
        ..to
    };
    Ok(envelope.udp(
        &[
            &[reply][..],
            transaction,
            &client,
            &option(SERVER_ID, &duid),
            &extra,
            &body,
        ]
        .concat(),
    ))
}

/// An identity association of the client.
struct Association<'a> {
    code: u16,
    id: &'a [u8],
    addresses: Vec<[u8; 16]>,
}

impl<'a> Association<'a> {
    fn parse(&(code, data): &(u16, &'a [u8])) -> Option<Self> {
        let addresses = parse(data.get(12..)?)?
            .into_iter()
            .filter(|option| option.0 == IA_ADDRESS);
        Some(Self {
            code,
            id: data.get(..4)?,
            addresses: addresses
                .map(|option| option.1.first_chunk().copied())
                .collect::<Option<_>>()?,
        })
    }

    /// Its addresses that the endpoint does not have.
    fn foreign(&self, workload: &Workload) -> impl Iterator<Item = &[u8; 16]> {
        self.addresses
            .iter()
            .filter(|address| !workload.port.addresses.contains_key(&IpAddr::from(**address)))
    }
}

/// Gives the endpoint's addresses to the first IA_NA. A renewal also revokes the addresses that the endpoint has lost.
fn leases(workload: &Workload, associations: &[Association<'_>], renews: bool) -> Vec<u8> {
    let lease = |address: &[u8], seconds: u32| {
        option(
            IA_ADDRESS,
            &[address, &seconds.to_be_bytes(), &seconds.to_be_bytes()].concat(),
        )
    };
    let own = octets(workload.port.addresses.keys(), IpAddr::is_ipv6);
    let mut own: Vec<u8> = own
        .chunks(16)
        .flat_map(|address| lease(address, LEASE_SECONDS))
        .collect();
    let timers = [LEASE_SECONDS / 2, LEASE_SECONDS / 5 * 4].map(u32::to_be_bytes);
    let answers = associations.iter().flat_map(|association| {
        let mut content = match association.code {
            IA_PD => option(STATUS, &NO_PREFIXES),
            _ if own.is_empty() => option(STATUS, &NO_ADDRESSES),
            _ => std::mem::take(&mut own),
        };
        content.extend(
            association
                .foreign(workload)
                .filter(|_| renews)
                .flat_map(|address| lease(address, 0)),
        );
        option(
            association.code,
            &[association.id, timers.as_flattened(), &content].concat(),
        )
    });
    answers.collect()
}

fn configuration(workload: &Workload, dhcp: &Dhcp) -> Vec<u8> {
    /// The server maintains the client's DNS records (RFC 4704).
    const FQDN_FLAGS: u8 = 0x01;
    /// RFC 5908 section 4.1.
    const NTP_ADDRESS: u16 = 1;
    let ntp = octets(dhcp.ntp_servers.iter(), IpAddr::is_ipv6);
    let url = dhcp
        .boot_file
        .as_ref()
        .map(|file| file.as_str())
        .filter(|file| file.contains("://"));
    let options = [
        (DNS_SERVERS, octets(&workload.resolvers(), IpAddr::is_ipv6)),
        (DOMAIN_LIST, workload.network.search().map(dns_name).unwrap_or_default()),
        (
            CLIENT_FQDN,
            [
                vec![FQDN_FLAGS],
                dns_name(&format!("{}.{}", workload.name, workload.network.zone)),
            ]
            .concat(),
        ),
        (SNTP_SERVERS, ntp.clone()),
        (BOOT_FILE_URL, url.unwrap_or_default().into()),
    ];
    let options = options
        .into_iter()
        .chain(ntp.chunks(16).map(|server| (NTP_SERVER, option(NTP_ADDRESS, server))));
    options
        .filter(|(_, data)| !data.is_empty())
        .flat_map(|(code, data)| option(code, &data))
        .collect()
}

pub(super) fn option(code: u16, data: &[u8]) -> Vec<u8> {
    [&code.to_be_bytes(), &(data.len() as u16).to_be_bytes(), data].concat()
}

fn parse(mut bytes: &[u8]) -> Option<Vec<(u16, &[u8])>> {
    let mut options = Vec::new();
    while !bytes.is_empty() {
        let (&[a, b, c, d], rest) = bytes.split_first_chunk()?;
        let (data, rest) = rest.split_at_checked(u16::from_be_bytes([c, d]).into())?;
        options.push((u16::from_be_bytes([a, b]), data));
        bytes = rest;
    }
    Some(options)
}
