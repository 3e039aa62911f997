//! DHCPv6 (RFC 8415). The port identifies the client, whatever its DUID.

use std::net::{IpAddr, Ipv6Addr};

use datapath::Reason;
use dhcproto::v6::{
    self, DhcpOption, DhcpOptions, IAAddr, IANA, IAPD, Message, MessageType as Type, NtpSuboption, OptionCode, Status,
    StatusCode, UnknownOption,
};
use dhcproto::{Decodable as _, Encodable as _, Name};
use overlay::object::services::Dhcp;

use super::dhcp4::{LEASE_SECONDS, REBIND_SECONDS, RENEW_SECONDS};
use super::frame::{Envelope, dns_name, octets};
use crate::reconcile::directory::Workload;

/// Options for which `dhcproto` has no type.
const SNTP_SERVERS: u16 = 31;
const CLIENT_FQDN: u16 = 39;
const BOOT_FILE_URL: u16 = 59;
/// The server maintains the client's DNS records (RFC 4704).
const FQDN_FLAGS: u8 = 0x01;
/// Leaves half of the smallest MTU for the rest of a reply.
const CUSTOM_BYTES_MAX: usize = 640;
const OPTION_HEADER: usize = 4;

/// The reply frame.
pub(super) fn answer(workload: &Workload, dhcp: &Dhcp, to: Envelope, message: &[u8]) -> Result<Vec<u8>, Reason> {
    let request = Message::from_bytes(message).map_err(|_| Reason::ServiceMalformed)?;
    let (kind, options) = (request.msg_type(), request.opts());
    // A DUID-LL that is the same on every host, so that a renewal succeeds after a migration.
    let server = DhcpOption::ServerId([&[0, 3, 0, 1, 2, 0][..], &workload.port.vni.get().to_be_bytes()].concat());
    let client = options.get(OptionCode::ClientId);
    // Message validation (RFC 8415 section 16).
    match (kind, client, options.get(OptionCode::ServerId)) {
        (_, _, Some(named)) if *named != server => return Err(Reason::ServiceRefused),
        (Type::Solicit | Type::Confirm | Type::Rebind, Some(_), None)
        | (Type::Request | Type::Renew | Type::Release | Type::Decline, Some(_), Some(_))
        | (Type::InformationRequest, ..) => {}
        _ => return Err(Reason::ServiceMalformed),
    }
    let (reply_kind, extra) = match (kind, options.get(OptionCode::RapidCommit)) {
        (Type::Solicit, None) => (Type::Advertise, Some(DhcpOption::Preference(u8::MAX))),
        (Type::Solicit, Some(_)) => (Type::Reply, Some(DhcpOption::RapidCommit)),
        _ => (Type::Reply, None),
    };
    let has_foreign =
        |option: &DhcpOption| matches!(option, DhcpOption::IANA(it) if foreign(workload, it).next().is_some());
    let body = match kind {
        Type::Confirm if options.iter().any(has_foreign) => vec![status(Status::NotOnLink)],
        Type::Confirm | Type::Release | Type::Decline => vec![status(Status::Success)],
        Type::InformationRequest => configuration(workload, dhcp),
        _ => [
            leases(workload, dhcp, options, matches!(kind, Type::Renew | Type::Rebind)),
            configuration(workload, dhcp),
        ]
        .concat(),
    };
    let mut reply = Message::new_with_id(reply_kind, request.xid());
    reply.set_opts(
        client
            .cloned()
            .into_iter()
            .chain([server])
            .chain(extra)
            .chain(body)
            .collect(),
    );
    let envelope = Envelope {
        from_mac: workload.network.mac,
        from: (workload.network.services.link_local(), v6::SERVER_PORT).into(),
        to: (to.to.ip(), v6::CLIENT_PORT).into(),
        ..to
    };
    Ok(envelope.udp(&reply.to_vec().map_err(|_| Reason::ServiceMalformed)?))
}

fn status(status: Status) -> DhcpOption {
    DhcpOption::StatusCode(StatusCode {
        status,
        msg: String::new(),
    })
}

/// The addresses of an identity association that the endpoint does not have.
fn foreign(workload: &Workload, association: &IANA) -> impl Iterator<Item = Ipv6Addr> {
    association.opts.iter().filter_map(|option| match option {
        DhcpOption::IAAddr(it) if !workload.port.addresses.contains_key(&it.addr.into()) => Some(it.addr),
        _ => None,
    })
}

fn ipv6<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> Vec<Ipv6Addr> {
    let own = addresses.into_iter().filter_map(|address| match address {
        IpAddr::V6(v6) => Some(*v6),
        IpAddr::V4(_) => None,
    });
    own.collect()
}

/// The endpoint's addresses that it gets by DHCPv6.
pub(super) fn leased_addresses(workload: &Workload, dhcp: &Dhcp) -> Vec<Ipv6Addr> {
    let addresses = workload.port.addresses.keys();
    ipv6(addresses.filter(|it| dhcp.serves(**it) && !is_stateless(workload, dhcp, **it)))
}

/// Whether the guest forms one of the endpoint's addresses by SLAAC.
pub(super) fn is_stateless(workload: &Workload, dhcp: &Dhcp, address: IpAddr) -> bool {
    let is_eui64 =
        matches!(address, IpAddr::V6(it) if it.octets()[8..] == workload.port.mac.link_local().octets()[8..]);
    dhcp.slaac && is_eui64 && workload.port.addresses.get(&address) == Some(&64)
}

/// Gives the endpoint's addresses to the first IA_NA. A renewal also revokes the addresses that the endpoint has lost.
fn leases(workload: &Workload, dhcp: &Dhcp, requested: &DhcpOptions, renews: bool) -> Vec<DhcpOption> {
    let lease = |addr, seconds| {
        DhcpOption::IAAddr(IAAddr {
            addr,
            preferred_life: seconds,
            valid_life: seconds,
            opts: DhcpOptions::new(),
        })
    };
    let (mut own, t1, t2) = (leased_addresses(workload, dhcp), RENEW_SECONDS, REBIND_SECONDS);
    let answers = requested.iter().filter_map(|option| match option {
        DhcpOption::IANA(association) => {
            let none = own.is_empty().then(|| status(Status::NoAddrsAvail));
            let revoked = foreign(workload, association)
                .filter(|_| renews)
                .map(|address| lease(address, 0));
            let opts = own
                .drain(..)
                .map(|address| lease(address, LEASE_SECONDS))
                .chain(none)
                .chain(revoked)
                .collect();
            Some(DhcpOption::IANA(IANA {
                id: association.id,
                t1,
                t2,
                opts,
            }))
        }
        DhcpOption::IAPD(association) => {
            let opts = [status(Status::NoPrefixAvail)].into_iter().collect();
            Some(DhcpOption::IAPD(IAPD {
                id: association.id,
                t1,
                t2,
                opts,
            }))
        }
        _ => None,
    });
    answers.collect()
}

fn configuration(workload: &Workload, dhcp: &Dhcp) -> Vec<DhcpOption> {
    let untyped = |code: u16, data| DhcpOption::Unknown(UnknownOption::new(code.into(), data));
    let fqdn = dns_name(&workload.fqdn());
    let mut options = vec![untyped(CLIENT_FQDN, [vec![FQDN_FLAGS], fqdn].concat())];
    options.extend(
        Some(ipv6(&workload.resolvers()))
            .filter(|it| !it.is_empty())
            .map(DhcpOption::DomainNameServers),
    );
    let search = workload.search_domain().and_then(|zone| Name::from_ascii(zone).ok());
    options.extend(search.map(|name| DhcpOption::DomainSearchList(vec![name])));
    let sntp = octets(dhcp.ntp_servers.iter(), IpAddr::is_ipv6);
    options.extend((!sntp.is_empty()).then(|| untyped(SNTP_SERVERS, sntp)));
    let ntp = ipv6(dhcp.ntp_servers.iter()).into_iter();
    options.extend(ntp.map(|server| DhcpOption::NtpServer(vec![NtpSuboption::ServerAddress(server)])));
    let url = dhcp
        .boot_file
        .iter()
        .map(|file| file.as_str())
        .find(|file| file.contains("://"));
    options.extend(url.map(|url| untyped(BOOT_FILE_URL, url.into())));
    let mut room = CUSTOM_BYTES_MAX;
    for (code, data) in workload.custom_options(true) {
        options.retain(|option| u16::from(OptionCode::from(option)) != code);
        if let Some(rest) = room
            .checked_sub(OPTION_HEADER + data.len())
            .filter(|_| !data.is_empty())
        {
            room = rest;
            options.push(untyped(code, data.into()));
        }
    }
    options
}
