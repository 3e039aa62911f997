//! Answers a query from a domain's endpoints, aliases and static records.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, MX, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinEncodable as _, BinEncoder};
use overlay::forwarding::host_bits;
use overlay::name::{DomainName, EndpointName};
use overlay::object::services::{DnsName, Forwarder, RecordData};

use crate::reconcile::directory::{Domain, Network, StaticRecords};

const TTL: u32 = 30;
/// Short, because a missing endpoint may be about to start.
const NEGATIVE_TTL: u32 = 5;
/// The largest UDP payload that fits every MTU.
pub(super) const PAYLOAD_MAX: u16 = 1232;
const CNAME_CHAIN_MAX: usize = 8;

pub(crate) struct Answer {
    pub(crate) response: Message,
    /// The query that still has to be forwarded, and its forwarders. An empty list means the host's name servers.
    pub(crate) remaining: Option<(Query, Vec<Forwarder>)>,
    /// The largest datagram that the client accepts.
    payload: u16,
}

/// Returns `None` if the bytes do not start with a query header.
pub(crate) fn answer(domain: &Domain, network: &Network, bytes: &[u8]) -> Option<Answer> {
    let header = Header::from_bytes(bytes)
        .ok()
        .filter(|it| it.metadata.message_type == MessageType::Query)?;
    let mut answer = Answer {
        response: Message::response(0, OpCode::Query),
        remaining: None,
        payload: 512,
    };
    answer.response.metadata = Metadata::response_from_request(&header.metadata);
    answer.response.metadata.recursion_available = true;
    // Checked first, because the parser allocates for the counts in the header.
    let plausible = header.counts.queries == 1
        && header.counts.answers <= 1
        && header.counts.authorities <= 1
        && header.counts.additionals <= 2;
    answer.response.metadata.response_code = match plausible.then(|| Message::from_vec(bytes)) {
        _ if header.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        Some(Ok(request)) => answer.fill(&Zone { domain, network }, request),
        _ => ResponseCode::FormErr,
    };
    Some(answer)
}

impl Answer {
    /// The domain that the question names, as in `NAME.DOMAIN.internal`.
    pub(super) fn asked_domain(&self) -> Option<DomainName> {
        let name = text(&self.response.queries.first()?.name);
        below(&name, "internal")?.rsplit('.').next()?.parse().ok()
    }

    /// Whether it completely answers a query for a host's address or name.
    pub(super) fn is_known_host(&self) -> bool {
        let is_for_host =
            |query: &Query| matches!(query.query_type, RecordType::A | RecordType::AAAA | RecordType::PTR);
        self.response.metadata.response_code == ResponseCode::NoError && self.response.queries.iter().all(is_for_host)
    }

    pub(super) fn is_format_error(&self) -> bool {
        self.response.metadata.response_code == ResponseCode::FormErr
    }

    pub(crate) fn datagram(&self) -> Vec<u8> {
        self.encode(self.payload)
    }

    /// Encodes the response with as many records as fit. Clients that never retry over TCP, such as musl before 1.2.4,
    /// use the partial answer.
    pub(crate) fn encode(&self, limit: u16) -> Vec<u8> {
        if let Some(whole) = self.response.to_vec().ok().filter(|bytes| bytes.len() <= limit.into()) {
            return whole;
        }
        // Missing additional records do not count as truncation (RFC 2181 section 9).
        let (mut response, mut bytes) = (self.response.clone(), Vec::new());
        response.additionals.clear();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(limit);
        match response.emit(&mut encoder) {
            Ok(()) => bytes,
            Err(_) => response.truncate().to_vec().unwrap_or_default(),
        }
    }

    fn fill(&mut self, zone: &Zone<'_>, request: Message) -> ResponseCode {
        self.payload = request.max_payload().min(PAYLOAD_MAX);
        self.response.queries = request.queries;
        if let Some(theirs) = request.edns {
            self.response
                .edns
                .insert(Edns::new())
                .set_max_payload(PAYLOAD_MAX)
                .set_dnssec_ok(theirs.flags().dnssec_ok);
            if theirs.version() > 0 {
                return ResponseCode::BADVERS;
            }
        }
        match self.response.queries.first() {
            Some(query)
                if query.query_class == DNSClass::IN
                    && !matches!(query.query_type, RecordType::AXFR | RecordType::IXFR) =>
            {
                self.resolve(zone, query.clone())
            }
            _ => ResponseCode::Refused,
        }
    }

    fn resolve(&mut self, zone: &Zone<'_>, mut query: Query) -> ResponseCode {
        for _ in 0..CNAME_CHAIN_MAX {
            let (code, mut records) = match zone.find(&query.name) {
                Lookup::Found(records) => (ResponseCode::NoError, records),
                Lookup::Missing => (ResponseCode::NXDomain, Vec::new()),
                Lookup::Outside => return self.forward(zone, query),
            };
            self.response.metadata.authoritative = true;
            let wanted = |data: &RData| [RecordType::ANY, data.record_type()].contains(&query.query_type);
            let alias = match records.first() {
                Some((_, data @ RData::CNAME(target))) if !wanted(data) => Some(target.0.clone()),
                _ => None,
            };
            records.retain(|(_, data)| alias.is_some() || wanted(data));
            if records.is_empty() {
                self.response.authorities.extend(zone.negative(&query.name));
            }
            // Round robin, for clients that take the first address.
            let offset = usize::from(self.response.metadata.id) % records.len().max(1);
            records.rotate_left(offset);
            self.response.answers.extend(
                records
                    .into_iter()
                    .map(|(ttl, data)| Record::from_rdata(query.name.clone(), ttl, data)),
            );
            match alias {
                Some(target) => query.name = target,
                None => return code,
            }
        }
        self.response.answers.clear();
        ResponseCode::ServFail
    }

    fn forward(&mut self, zone: &Zone<'_>, query: Query) -> ResponseCode {
        match &zone.network.services.dns {
            Some(dns) if !dns.forwarders.is_empty() => {
                self.remaining = Some((query, dns.forwarders.to_vec()));
                ResponseCode::ServFail
            }
            _ if !zone.domain.edge.gateways.is_empty() || zone.network.services.provider.is_some() => {
                self.remaining = Some((query, Vec::new()));
                ResponseCode::ServFail
            }
            _ if self.response.answers.is_empty() => ResponseCode::Refused,
            _ => ResponseCode::NoError,
        }
    }
}

/// The names that the workloads of one network see.
struct Zone<'a> {
    domain: &'a Domain,
    network: &'a Network,
}

enum Lookup {
    /// The name's records of all types, with their TTLs.
    Found(Vec<(u32, RData)>),
    Missing,
    Outside,
}

impl Zone<'_> {
    fn find(&self, name: &Name) -> Lookup {
        let (text, zone) = (text(name), &self.network.zone);
        // A single label is tried in the zone too, for clients without a search list.
        let short = || {
            self.records(&format!("{text}.{zone}"))
                .filter(|_| name.num_labels() == 1)
        };
        if let Some(records) = self.records(&text).or_else(short) {
            return Lookup::Found(records);
        }
        if text == *zone {
            return Lookup::Found(self.soa().map(|soa| (TTL, soa)).into_iter().collect());
        }
        if below(&text, zone).is_none() {
            let address = name.parse_arpa_name().ok().filter(|prefix| host_bits(*prefix) == 0);
            return address.map_or(Lookup::Outside, |address| self.reverse(address.addr()));
        }
        // An empty non-terminal exists (RFC 8020).
        match self.domain.records.keys().any(|other| below(other, &text).is_some()) {
            true => Lookup::Found(Vec::new()),
            false => Lookup::Missing,
        }
    }

    /// In order of precedence: the network's records, endpoints and load balancers, other networks' records, aliases.
    fn records(&self, name: &str) -> Option<Vec<(u32, RData)>> {
        let fixed = |records: &StaticRecords| {
            let found = records
                .get(name)?
                .iter()
                .filter_map(|it| Some((it.ttl().unwrap_or(TTL), self.data(it.data())?)));
            Some(found.collect())
        };
        let addresses =
            |addresses: Box<[IpAddr]>| addresses.iter().map(|address| (TTL, RData::from(*address))).collect();
        let endpoint = || {
            self.domain
                .resolve(&below(name, &self.network.zone)?.parse::<EndpointName>().ok()?)
        };
        fixed(&self.network.records)
            .or_else(|| endpoint().map(addresses))
            .or_else(|| fixed(&self.domain.records))
            .or_else(|| self.domain.resolve_alias(name).map(|all| addresses(self.nearest(all))))
    }

    /// Prefers the addresses in the client's network, because the client may have no route to a container's other
    /// networks.
    fn nearest(&self, addresses: Box<[IpAddr]>) -> Box<[IpAddr]> {
        let local: Box<_> = addresses
            .iter()
            .copied()
            .filter(|it| self.network.service_address(*it).is_some())
            .collect();
        if local.is_empty() { addresses } else { local }
    }

    fn reverse(&self, address: IpAddr) -> Lookup {
        match self
            .domain
            .name(address, self.network.conntrack_zone)
            .and_then(|endpoint| match self.domain.hostnames.get(endpoint) {
                Some(hostname) => name(hostname),
                None => name(&format!("{endpoint}.{}", self.network.zone)),
            }) {
            Some(name) => Lookup::Found(vec![(TTL, RData::PTR(PTR(name)))]),
            None if self
                .domain
                .networks
                .values()
                .any(|network| network.service_address(address).is_some()) =>
            {
                Lookup::Missing
            }
            None => Lookup::Outside,
        }
    }

    fn data(&self, data: &RecordData) -> Option<RData> {
        let target = |target: &DnsName| name(&target.qualified(below(&self.network.zone, "internal")?));
        Some(match data {
            RecordData::Address(address) => RData::from(*address),
            RecordData::Cname(to) => RData::CNAME(CNAME(target(to)?)),
            RecordData::Mx(preference, to) => RData::MX(MX::new(*preference, target(to)?)),
            RecordData::Ptr(to) => RData::PTR(PTR(target(to)?)),
            RecordData::Srv([priority, weight, port], to) => {
                RData::SRV(SRV::new(*priority, *weight, *port, target(to)?))
            }
            RecordData::Txt(text) => RData::TXT(TXT::try_new(text.as_bytes().chunks(255)).ok()?),
        })
    }

    /// The SOA record that lets clients cache a negative answer (RFC 2308).
    fn negative(&self, asked: &Name) -> Option<Record> {
        let apex = name(&self.network.zone)
            .filter(|apex| apex.zone_of(asked))
            .unwrap_or_else(|| asked.base_name());
        Some(Record::from_rdata(apex, NEGATIVE_TTL, self.soa()?))
    }

    /// There are no secondary servers, so the serial number and the transfer timers are arbitrary.
    fn soa(&self) -> Option<RData> {
        Some(RData::SOA(SOA::new(
            name(&self.network.zone)?,
            Name::root(),
            1,
            3600,
            600,
            86_400,
            NEGATIVE_TTL,
        )))
    }
}

/// The labels of a name in front of a parent's.
fn below<'a>(name: &'a str, parent: &str) -> Option<&'a str> {
    name.strip_suffix(parent)?.strip_suffix('.')
}

fn name(text: &str) -> Option<Name> {
    Name::from_labels(text.split('.').map(str::as_bytes)).ok()
}

/// Formats a name in lower case, without the final dot. A dot within a label becomes `?`, so that it matches no known
/// name.
pub(super) fn text(name: &Name) -> String {
    let mut text = String::with_capacity(name.len());
    for label in name {
        text.extend(label.iter().map(|&byte| {
            if byte == b'.' {
                '?'
            } else {
                byte.to_ascii_lowercase().into()
            }
        }));
        text.push('.');
    }
    text.pop();
    text
}
