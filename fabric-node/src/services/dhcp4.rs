//! DHCPv4 (RFC 2131, RFC 2132). An endpoint's address is fixed, so there is no lease database and any host can renew.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};

use datapath::Reason;
use dhcproto::v4::borrowed::Message as Request;
use dhcproto::v4::{self, DhcpOption, Message, MessageType as Type, Opcode, OptionCode, UnknownOption};
use dhcproto::{Encodable as _, Name};
use ipnet::{IpNet, Ipv4Net};
use overlay::object::services::Dhcp;

use super::frame::{BROADCAST, Envelope};
use super::offer::CustomOptions;
use crate::reconcile::directory::Workload;

/// Long, so that guests keep their addresses while the daemon is down.
pub(super) const LEASE_SECONDS: u32 = 24 * 3600;
/// Short, so that guests soon learn of changes.
pub(super) const RENEW_SECONDS: u32 = 600;
pub(super) const REBIND_SECONDS: u32 = 2 * RENEW_SECONDS;

const MAGIC_OFFSET: usize = 236;
const IP_AND_UDP: usize = 28;
const ROUTER_OPTION: u16 = 3;
const DOMAIN_NAME_OPTION: u16 = 15;
const LEASE_TIME_OPTION: u16 = 51;
const BOOT_FILE_OPTION: u16 = 67;
/// The size of the header's `file` field.
const FILE_FIELD: usize = 128;

/// The reply frame; none for a release or decline.
pub(super) fn answer(workload: &Workload, dhcp: &Dhcp, message: &[u8]) -> Result<Option<Vec<u8>>, Reason> {
    // Options are decoded on demand, so that an invalid one, such as a host name that is not UTF-8, does not hide the
    // others.
    let request = Request::new(message).map_err(|_| Reason::ServiceMalformed)?;
    if request.opcode() != Opcode::BootRequest
        || request.hlen() != 6
        || !message[MAGIC_OFFSET..].starts_with(&v4::MAGIC)
    {
        return Err(Reason::ServiceMalformed);
    }
    let [kind] = fixed(&request, OptionCode::MessageType).ok_or(Reason::ServiceMalformed)?;
    let wanted = fixed(&request, OptionCode::RequestedIpAddress).map_or(request.ciaddr(), Ipv4Addr::from);
    let (lease, server) = lease(workload, dhcp, wanted).ok_or(Reason::ServiceRefused)?;
    let renews = !request.ciaddr().is_unspecified();
    // Some clients name their server in a renewal, and that address changes with the subnet.
    let other_server = !renews && fixed(&request, OptionCode::ServerIdentifier).is_some_and(|id| id != server.octets());
    if other_server || request.chaddr() != workload.port.mac.octets() || !request.giaddr().is_unspecified() {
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
    let mut custom = workload.custom_options(false);
    let seconds = custom.remove(&LEASE_TIME_OPTION).and_then(|data| data.try_into().ok());
    let seconds = seconds.map_or(LEASE_SECONDS, u32::from_be_bytes);
    reply.replaced = custom.keys().copied().collect();
    if leased {
        reply.message.set_yiaddr(lease.addr());
        reply.add(DhcpOption::AddressLeaseTime(seconds));
        reply.add(DhcpOption::Renewal(RENEW_SECONDS.min(seconds / 2)));
        reply.add(DhcpOption::Rebinding(REBIND_SECONDS.min(seconds - seconds / 8)));
    }
    if kind != Type::Nak {
        reply.configure(workload, dhcp, &custom, lease, server);
    }
    // RFC 2131 section 4.1, except that a renewal's NAK is unicast: dhcpcd then listens only at its address.
    let (to_mac, to) = match !renews && (kind == Type::Nak || request.flags().broadcast()) {
        true => (BROADCAST, Ipv4Addr::BROADCAST),
        false => (
            workload.port.mac.octets(),
            if renews { request.ciaddr() } else { lease.addr() },
        ),
    };
    let envelope = Envelope {
        from_mac: workload.network.mac,
        to_mac,
        from: (server, v4::SERVER_PORT).into(),
        to: (to, v4::CLIENT_PORT).into(),
    };
    let mut bytes = reply.message.to_vec().map_err(|_| Reason::ServiceMalformed)?;
    bytes.resize(bytes.len().max(v4::MIN_PACKET_SIZE), 0);
    Ok(Some(envelope.udp(&bytes)))
}

/// The address that another server's message acknowledges to the workload's own MAC address.
pub(super) fn acknowledged(workload: &Workload, message: &[u8]) -> Option<Ipv4Addr> {
    let reply = Request::new(message)
        .ok()
        .filter(|reply| reply.opcode() == Opcode::BootReply && reply.hlen() == 6)?;
    let [kind] = fixed(&reply, OptionCode::MessageType)?;
    (Type::from(kind) == Type::Ack && reply.chaddr() == workload.port.mac.octets() && !reply.yiaddr().is_unspecified())
        .then(|| reply.yiaddr())
}

fn fixed<const N: usize>(request: &Request<'_>, code: OptionCode) -> Option<[u8; N]> {
    request.opts().find(|it| it.code() == code)?.data().try_into().ok()
}

/// The address to lease (the requested one if the endpoint has it, else its first), and the server's address in that
/// subnet.
fn lease(workload: &Workload, dhcp: &Dhcp, wanted: Ipv4Addr) -> Option<(Ipv4Net, Ipv4Addr)> {
    let served = workload.port.addresses.iter().filter(|(it, _)| dhcp.serves(**it));
    let (address, length) = served.min_by_key(|(it, _)| **it != wanted)?;
    match (*address, workload.network.service_address(*address)?) {
        (IpAddr::V4(address), IpAddr::V4(server)) => Some((Ipv4Net::new(address, *length).ok()?, server)),
        _ => None,
    }
}

fn ipv4(addresses: &[IpAddr]) -> Option<Vec<Ipv4Addr>> {
    let own = addresses.iter().filter_map(|address| match address {
        IpAddr::V4(v4) => Some(*v4),
        IpAddr::V6(_) => None,
    });
    Some(Vec::from_iter(own)).filter(|it| !it.is_empty())
}

/// The routes for a lease, the most important first, starting with the default route. A prefix is listed only once.
fn routes(workload: &Workload, dhcp: &Dhcp, lease: Ipv4Net, server: Ipv4Addr) -> Vec<(Ipv4Net, Ipv4Addr)> {
    // These routes are on-link, so that they stay valid when a subnet gains or loses its router address.
    let services = (!lease.contains(&server)).then_some(server.into()).into_iter();
    let services = services.chain(workload.network.services.metadata_addresses().iter().copied());
    let configured = dhcp
        .routes
        .iter()
        .filter(|it| it.via.is_unspecified() || lease.contains(&it.via));
    let default = dhcp.default_route.then(IpNet::default);
    let routed = default.into_iter().chain(workload.port.options.routes.iter().copied());
    let gateways = ipv4(&Vec::from_iter(workload.port.gateways.iter().copied())).unwrap_or_default();
    let gateway = gateways.into_iter().find(|gateway| lease.contains(gateway));
    let all = services
        .map(|address| (IpNet::from(address), Ipv4Addr::UNSPECIFIED))
        .chain(configured.map(|it| (it.prefix.net(), it.via)))
        .chain(routed.filter_map(|prefix| Some((prefix, gateway?))));
    let mut seen = HashSet::new();
    let mut routes = Vec::from_iter(all.filter_map(|(prefix, via)| match prefix {
        IpNet::V4(prefix) if seen.insert(prefix) => Some((prefix, via)),
        _ => None,
    }));
    // Clients prefer classless routes to the router option, so the two must agree.
    if let Some(routers) = workload.custom_options(false).get(&ROUTER_OPTION) {
        routes.retain(|(prefix, _)| prefix.prefix_len() != 0);
        routes.extend(
            routers
                .first_chunk::<4>()
                .map(|router| (Ipv4Net::default(), Ipv4Addr::from(*router))),
        );
    }
    routes.sort_by_key(|(prefix, _)| prefix.prefix_len() != 0);
    routes
}

struct Reply {
    message: Message,
    /// The bytes left for options within the client's maximum message size.
    room: usize,
    /// The codes of the endpoint's own options.
    replaced: HashSet<u16>,
}

impl Reply {
    fn new(request: &Request<'_>, kind: Type, server: Ipv4Addr) -> Self {
        let limit = fixed(request, OptionCode::MaxMessageSize)
            .map_or(0, u16::from_be_bytes)
            .clamp(576, 1280);
        let none = Ipv4Addr::UNSPECIFIED;
        let client = if kind == Type::Ack { request.ciaddr() } else { none };
        let mut message = Message::new_with_id(request.xid(), client, none, none, none, request.chaddr());
        message.set_opcode(Opcode::BootReply).set_flags(request.flags());
        let mut reply = Self {
            message,
            replaced: HashSet::new(),
            // One byte is reserved for the End option.
            room: usize::from(limit) - IP_AND_UDP - MAGIC_OFFSET - v4::MAGIC.len() - 1,
        };
        reply.add(DhcpOption::MessageType(kind));
        reply.add(DhcpOption::ServerIdentifier(server));
        // RFC 6842.
        let id = request
            .opts()
            .find(|it| it.code() == OptionCode::ClientIdentifier && !it.is_empty());
        reply.add(id.map(|it| DhcpOption::ClientIdentifier(it.data().into())));
        reply
    }

    /// Adds the options, most important first.
    fn configure(
        &mut self,
        workload: &Workload,
        dhcp: &Dhcp,
        custom: &CustomOptions<'_>,
        lease: Ipv4Net,
        server: Ipv4Addr,
    ) {
        let routes = routes(workload, dhcp, lease, server);
        let default = routes
            .first()
            .filter(|(to, via)| to.prefix_len() == 0 && !via.is_unspecified());
        self.add(DhcpOption::SubnetMask(lease.netmask()));
        self.add(DhcpOption::BroadcastAddr(lease.broadcast()));
        self.add(DhcpOption::InterfaceMtu(workload.network.mtu));
        self.add(default.map(|(_, via)| DhcpOption::Router(vec![*via])));
        self.add(ipv4(&workload.resolvers()).map(DhcpOption::DomainNameServer));
        for (code, data) in custom.iter().filter(|(_, data)| !data.is_empty()) {
            self.insert(DhcpOption::Unknown(UnknownOption::new(
                (*code as u8).into(),
                data.to_vec(),
            )));
        }
        self.add(ipv4(&dhcp.ntp_servers).map(DhcpOption::NtpServers));
        self.add(
            workload
                .fqdn()
                .split('.')
                .next()
                .map(|name| DhcpOption::Hostname(name.into())),
        );
        if let Some(zone) = workload.search_domain() {
            self.add(DhcpOption::DomainName(zone.clone()));
            // Clients prefer the search list, which would hide the endpoint's own domain name option.
            self.add(
                Name::from_ascii(zone)
                    .ok()
                    .filter(|_| !custom.contains_key(&DOMAIN_NAME_OPTION))
                    .map(|name| DhcpOption::DomainSearch(vec![name])),
            );
        }
        self.add_boot_settings(workload, dhcp, custom);
        self.add_routes(routes);
    }

    /// PXE firmware reads the header fields; other clients read the options.
    fn add_boot_settings(&mut self, workload: &Workload, dhcp: &Dhcp, custom: &CustomOptions<'_>) {
        let own_server = workload.port.options.dhcp.as_ref().and_then(|own| own.next_server);
        if let Some(next) = own_server.or(dhcp.next_server) {
            self.message.set_siaddr(next);
            self.add(DhcpOption::TFTPServerName(next.to_string().into()));
        }
        let shared_file = dhcp.boot_file.as_ref().map(|file| file.as_str().as_bytes());
        let file = custom.get(&BOOT_FILE_OPTION).copied().or(shared_file);
        if let Some(file) = file.filter(|file| file.len() < FILE_FIELD) {
            self.message.set_fname(file);
            self.add(DhcpOption::BootfileName(file.into()));
        }
    }

    /// As many routes as fit one option. Clients that use them ignore the router option, so the default route is among
    /// them (RFC 3442).
    fn add_routes(&mut self, mut routes: Vec<(Ipv4Net, Ipv4Addr)>) {
        let mut room = self.room.saturating_sub(2).min(u8::MAX.into());
        routes.retain(|(prefix, _)| {
            let rest = room.checked_sub(5 + usize::from(prefix.prefix_len().div_ceil(8)));
            room = rest.unwrap_or(room);
            rest.is_some()
        });
        routes.sort_by_key(|(prefix, _)| prefix.prefix_len() == 0);
        self.add((!routes.is_empty()).then_some(DhcpOption::ClasslessStaticRoute(routes)));
    }

    /// Skips an option that the endpoint replaces.
    fn add(&mut self, option: impl Into<Option<DhcpOption>>) {
        if let Some(option) = option.into()
            && !self.replaced.contains(&u8::from(OptionCode::from(&option)).into())
        {
            self.insert(option);
        }
    }

    /// Skips an option that does not fit.
    fn insert(&mut self, option: DhcpOption) {
        if let Some(room) = option
            .to_vec()
            .ok()
            .and_then(|bytes| self.room.checked_sub(bytes.len()))
        {
            self.room = room;
            self.message.opts_mut().insert(option);
        }
    }
}
