//! Answers a query from a domain's endpoints and a network's static records.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, MX, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use overlay::forwarding::host_bits;
use overlay::name::EndpointName;
use overlay::object::services::{DnsName, Forwarder, RecordData};

use crate::reconcile::directory::{Domain, Network};

const TTL: u32 = 30;
/// Short, because a missing endpoint may be about to start.
const NEGATIVE_TTL: u32 = 5;
/// The largest UDP payload that fits every MTU.
const PAYLOAD_MAX: u16 = 1232;
const ALIASES_MAX: usize = 8;

pub(crate) struct Answer {
    pub(crate) response: Message,
    /// What forwarders must still resolve. There is at least one.
    pub(crate) remaining: Option<(Query, Vec<Forwarder>)>,
    /// The largest datagram that the client accepts.
    payload: u16,
}

/// None if the bytes do not even start like a query.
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
    pub(super) fn is_format_error(&self) -> bool {
        self.response.metadata.response_code == ResponseCode::FormErr
    }

    pub(crate) fn datagram(&self) -> Vec<u8> {
        self.encode(self.payload)
    }

    /// The response, truncated if it is longer than the limit.
    pub(super) fn encode(&self, limit: u16) -> Vec<u8> {
        let whole = self.response.to_vec().ok().filter(|bytes| bytes.len() <= limit.into());
        whole
            .or_else(|| self.response.truncate().to_vec().ok())
            .unwrap_or_default()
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
        for _ in 0..ALIASES_MAX {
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
            _ if !zone.domain.edge.gateways.is_empty() => {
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
        let text = text(name);
        if let Some(records) = self.network.records.get(&text) {
            return Lookup::Found(
                records
                    .iter()
                    .filter_map(|it| Some((it.ttl().unwrap_or(TTL), self.data(it.data())?)))
                    .collect(),
            );
        }
        if text == self.network.zone {
            return Lookup::Found(self.soa().map(|soa| (TTL, soa)).into_iter().collect());
        }
        let Some(label) = below(&text, &self.network.zone) else {
            let address = name.parse_arpa_name().ok().filter(|prefix| host_bits(*prefix) == 0);
            return address.map_or(Lookup::Outside, |address| self.reverse(address.addr()));
        };
        match label
            .parse::<EndpointName>()
            .ok()
            .and_then(|endpoint| self.domain.resolve(&endpoint))
        {
            Some(addresses) => Lookup::Found(addresses.iter().map(|address| (TTL, RData::from(*address))).collect()),
            // An empty non-terminal exists (RFC 8020).
            None if self.network.records.keys().any(|other| below(other, &text).is_some()) => Lookup::Found(Vec::new()),
            None => Lookup::Missing,
        }
    }

    fn reverse(&self, address: IpAddr) -> Lookup {
        match self
            .domain
            .names
            .get(&address)
            .and_then(|endpoint| name(&format!("{endpoint}.{}", self.network.zone)))
        {
            Some(name) => Lookup::Found(vec![(TTL, RData::PTR(PTR(name)))]),
            None if self
                .domain
                .networks
                .values()
                .any(|network| network.server(address).is_some()) =>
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

    /// There are no secondary servers, so the serial number and their timers mean nothing.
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

/// In lower case and without the final dot. A dot within a label becomes a character that no known name has.
fn text(name: &Name) -> String {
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
