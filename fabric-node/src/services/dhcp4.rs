//! DHCPv4 (RFC 2131, RFC 2132). An endpoint's address is fixed, so there is no lease database and any host can renew.

use std::net::{IpAddr, Ipv4Addr};

use datapath::Reason;
use ipnet::{IpNet, Ipv4Net};
use overlay::object::services::Dhcp;
use smoltcp::wire::{ArpHardware, DhcpFlags, DhcpMessageType as Type, DhcpOpCode, DhcpPacket};

use super::frame::{BROADCAST, Envelope, dns_name, octets};
use crate::reconcile::directory::Workload;

/// Long, so that a stopped daemon costs no address.
pub(super) const LEASE_SECONDS: u32 = 24 * 3600;

const MAGIC: u32 = 0x6382_5363;
const FILE_OFFSET: usize = 108;
const OPTIONS_OFFSET: usize = 240;
/// RFC 1542 section 2.1.
const MESSAGE_MIN: usize = 300;
const IP_AND_UDP: usize = 28;

const SUBNET_MASK: u8 = 1;
const ROUTER: u8 = 3;
const DNS_SERVERS: u8 = 6;
const HOST_NAME: u8 = 12;
const DOMAIN_NAME: u8 = 15;
const MTU: u8 = 26;
const BROADCAST_ADDRESS: u8 = 28;
const NTP_SERVERS: u8 = 42;
const REQUESTED_ADDRESS: u8 = 50;
const LEASE_TIME: u8 = 51;
const MESSAGE_TYPE: u8 = 53;
const SERVER_ID: u8 = 54;
const MAX_SIZE: u8 = 57;
const CLIENT_ID: u8 = 61;
const TFTP_SERVER: u8 = 66;
const BOOT_FILE: u8 = 67;
const DOMAIN_SEARCH: u8 = 119;
const CLASSLESS_ROUTES: u8 = 121;
const END: u8 = 255;

type Message<'a> = DhcpPacket<&'a [u8]>;

/// The reply frame; none for a release or decline.
pub(super) fn answer(workload: &Workload, dhcp: &Dhcp, message: &[u8]) -> Result<Option<Vec<u8>>, Reason> {
    let request = Message::new_checked(message)
        .ok()
        .filter(is_request)
        .ok_or(Reason::ServiceMalformed)?;
    let [kind] = fixed(&request, MESSAGE_TYPE).ok_or(Reason::ServiceMalformed)?;
    let wanted = fixed(&request, REQUESTED_ADDRESS).map_or(request.client_ip(), Ipv4Addr::from);
    let (lease, server) = lease(workload, wanted).ok_or(Reason::ServiceRefused)?;
    let other_server = fixed(&request, SERVER_ID).is_some_and(|id| id != server.octets());
    if other_server
        || request.client_hardware_address().0 != workload.port.mac.octets()
        || !request.relay_agent_ip().is_unspecified()
    {
        return Err(Reason::ServiceRefused);
    }
    let (kind, leased) = match Type::from(kind) {
        Type::Discover => (Type::Offer, true),
        Type::Request if wanted == lease.addr() => (Type::Ack, true),
        Type::Request => (Type::Nak, false),
        Type::Inform => (Type::Ack, false),
        Type::Release | Type::Decline => return Ok(None),
        _ => return Err(Reason::ServiceMalformed),
    };
    let mut reply = Reply::new(&request, kind, server);
    if leased {
        reply.header().set_your_ip(lease.addr());
        reply.option(LEASE_TIME, &LEASE_SECONDS.to_be_bytes());
    }
    if kind != Type::Nak {
        reply.configure(workload, dhcp, lease, server);
    }
    // RFC 2131 section 4.1.
    let renews = !request.client_ip().is_unspecified();
    let (to_mac, to) = match kind == Type::Nak || !renews && request.flags().contains(DhcpFlags::BROADCAST) {
        true => (BROADCAST, Ipv4Addr::BROADCAST),
        false => (
            workload.port.mac.octets(),
            if renews { request.client_ip() } else { lease.addr() },
        ),
    };
    let envelope = Envelope {
        from_mac: workload.network.mac,
        to_mac,
        from: (server, 67).into(),
        to: (to, 68).into(),
    };
    Ok(Some(envelope.udp(&reply.finish())))
}

fn is_request(message: &Message<'_>) -> bool {
    message.opcode() == DhcpOpCode::Request && message.magic_number() == MAGIC && message.hardware_len() == 6
}

fn option<'a>(message: &'a Message<'_>, code: u8) -> Option<&'a [u8]> {
    message
        .options()
        .find(|option| option.kind == code)
        .map(|option| option.data)
}

fn fixed<const N: usize>(message: &Message<'_>, code: u8) -> Option<[u8; N]> {
    option(message, code)?.try_into().ok()
}

/// The wanted address if it is the endpoint's, else its first; and the server's address in that subnet.
fn lease(workload: &Workload, wanted: Ipv4Addr) -> Option<(Ipv4Net, Ipv4Addr)> {
    let addresses = &workload.port.addresses;
    let (address, length) = addresses
        .get_key_value(&wanted.into())
        .or_else(|| addresses.first_key_value())?;
    match (*address, workload.network.server(*address)?) {
        (IpAddr::V4(address), IpAddr::V4(server)) => Some((Ipv4Net::new(address, *length).ok()?, server)),
        _ => None,
    }
}

struct Reply {
    bytes: Vec<u8>,
    /// The longest message that the client accepts.
    limit: usize,
}

impl Reply {
    fn new(request: &Message<'_>, kind: Type, server: Ipv4Addr) -> Self {
        let limit = fixed(request, MAX_SIZE).map_or(0, u16::from_be_bytes).clamp(576, 1280);
        let mut reply = Self {
            bytes: vec![0; OPTIONS_OFFSET],
            limit: usize::from(limit) - IP_AND_UDP,
        };
        let mut header = reply.header();
        header.set_opcode(DhcpOpCode::Reply);
        header.set_hardware_type(ArpHardware::Ethernet);
        header.set_hardware_len(6);
        header.set_transaction_id(request.transaction_id());
        header.set_flags(request.flags());
        header.set_client_hardware_address(request.client_hardware_address());
        header.set_magic_number(MAGIC);
        if kind == Type::Ack {
            header.set_client_ip(request.client_ip());
        }
        reply.option(MESSAGE_TYPE, &[kind.into()]);
        reply.option(SERVER_ID, &server.octets());
        // RFC 6842.
        reply.option(CLIENT_ID, option(request, CLIENT_ID).unwrap_or_default());
        reply
    }

    /// Adds the options, most important first.
    fn configure(&mut self, workload: &Workload, dhcp: &Dhcp, lease: Ipv4Net, server: Ipv4Addr) {
        let routed = workload.port.gateways.contains(&server.into());
        self.option(SUBNET_MASK, &lease.netmask().octets());
        self.option(BROADCAST_ADDRESS, &lease.broadcast().octets());
        self.option(MTU, &workload.network.mtu.to_be_bytes());
        if routed {
            self.option(ROUTER, &server.octets());
        }
        self.option(DNS_SERVERS, &octets(&workload.resolvers(), IpAddr::is_ipv4));
        self.option(NTP_SERVERS, &octets(dhcp.ntp_servers.iter(), IpAddr::is_ipv4));
        self.option(HOST_NAME, workload.name.as_str().as_bytes());
        if let Some(zone) = workload.network.search() {
            self.option(DOMAIN_NAME, zone.as_bytes());
            self.option(DOMAIN_SEARCH, &dns_name(zone));
        }
        // PXE firmware reads the header fields; other clients read the options.
        if let Some(next) = dhcp.next_server {
            self.header().set_server_ip(next);
            self.option(TFTP_SERVER, next.to_string().as_bytes());
        }
        if let Some(file) = dhcp.boot_file.as_ref().map(|file| file.as_str().as_bytes()) {
            self.bytes[FILE_OFFSET..][..file.len()].copy_from_slice(file);
            self.option(BOOT_FILE, file);
        }
        if routed {
            self.routes(workload, server);
        }
    }

    /// As many routes as fit. Clients that use them ignore the router option, so the default route is among them (RFC 3442).
    fn routes(&mut self, workload: &Workload, gateway: Ipv4Addr) {
        let default = [&[0], &gateway.octets()[..]].concat();
        let mut routes = Vec::new();
        for prefix in workload.port.options.routes.iter() {
            let IpNet::V4(prefix) = prefix else { continue };
            let significant = &prefix.addr().octets()[..prefix.prefix_len().div_ceil(8).into()];
            let route = [&[prefix.prefix_len()], significant, &gateway.octets()].concat();
            if self.fits(routes.len() + route.len() + default.len()) {
                routes.extend(route);
            }
        }
        self.option(CLASSLESS_ROUTES, &[routes, default].concat());
    }

    fn header(&mut self) -> DhcpPacket<&mut [u8]> {
        DhcpPacket::new_unchecked(&mut self.bytes)
    }

    fn fits(&self, length: usize) -> bool {
        length <= u8::MAX.into() && self.bytes.len() + 2 + length < self.limit
    }

    /// Skips an option that is empty or does not fit.
    fn option(&mut self, code: u8, data: &[u8]) {
        if !data.is_empty() && self.fits(data.len()) {
            self.bytes.extend([code, data.len() as u8]);
            self.bytes.extend(data);
        }
    }

    fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        self.bytes.resize(self.bytes.len().max(MESSAGE_MIN), 0);
        self.bytes
    }
}
