//! Flow records as hosts report them, with their filtering and their conversion for the API.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use datapath::Observed;
use ipnet::IpNet;
use membership::hlc::Stamp;
use membership::id::Label;
use overlay::model::trace::{Decision, Path, Tracer, Tuple};
use overlay::object::services::{DnsName, RecordData};
use overlay::text::excerpt;
use overlay::view::View;
use serde::{Deserialize, Serialize};

use super::dns_names;
use crate::api::types::error::ApiError;
use crate::api::types::observe::{DecidingStep, Flow, FlowEnd, Traffic};
use crate::display::rfc3339;

/// The number of records that fit in one RPC response.
pub(super) const RECORDS_MAX: usize = 4000;
pub(super) const ICMP: u8 = 1;
pub(super) const ICMPV6: u8 = 58;
const PROTOCOLS: [(&str, u8); 5] = [
    ("icmp", ICMP),
    ("tcp", 6),
    ("udp", 17),
    ("icmpv6", ICMPV6),
    ("sctp", 132),
];

pub(super) type Names = HashMap<IpAddr, Label>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) seen: Observed,
    pub(super) rules: Vec<Decision>,
    /// Earlier releases do not expect it, so it is sent beside the record.
    #[serde(skip)]
    pub(super) step: Option<DecidingStep>,
}

/// Addresses and ports match before and after translation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Filter {
    pub(super) dropped: bool,
    /// Matches only open connections. Pings and unanswered connections must have had a packet since this time.
    pub(super) open_since: Option<u64>,
    pub(super) either: Option<Vec<IpNet>>,
    pub(super) from: Option<Vec<IpNet>>,
    pub(super) to: Option<Vec<IpNet>>,
    pub(super) protocol: Option<u8>,
    pub(super) port: Option<u16>,
}

impl Filter {
    pub(super) fn matches(&self, seen: &Observed) -> bool {
        let Tuple {
            protocol,
            source,
            destination,
        } = seen.tuple;
        let ends = [
            source,
            seen.translated_source.unwrap_or(source),
            destination,
            seen.original_destination.unwrap_or(destination),
        ];
        let covers = |prefixes: &Option<Vec<IpNet>>, ends: &[SocketAddr]| {
            prefixes
                .as_ref()
                .is_none_or(|all| ends.iter().any(|end| all.iter().any(|it| it.contains(&end.ip()))))
        };
        covers(&self.either, &ends)
            && covers(&self.from, &ends[..2])
            && covers(&self.to, &ends[2..])
            && self
                .protocol
                .is_none_or(|it| it == protocol || (it, protocol) == (ICMP, ICMPV6))
            && self.port.is_none_or(|port| ends.iter().any(|it| it.port() == port))
            && self.open_since.is_none_or(|time| {
                matches!(seen.outcome.state(), Some("established" | "closing"))
                    || seen.outcome.is_open() && seen.time >= time
            })
    }
}

impl Record {
    /// Traces the connection through the domain state that `tracer` holds.
    pub(super) fn paths(&self, tracer: &Tracer) -> Vec<Path> {
        let (mut real, mut original) = (self.seen.tuple, self.seen.original_destination);
        if self.seen.outcome.state() == Some("tftp") {
            // A TFTP transfer is allowed by the rules for its request.
            original
                .iter_mut()
                .chain([&mut real.destination])
                .for_each(|it| it.set_port(69));
        }
        tracer.paths(
            Tuple {
                destination: original.unwrap_or(real.destination),
                ..real
            },
            original.and(Some(real.destination)),
        )
    }

    /// Like [`Self::into_flow`], with the DNS names that the tracer has.
    pub(super) fn into_named_flow(self, tracer: &Tracer, hosts: Vec<String>) -> Flow {
        let dns_names = dns_names::of(tracer, self.seen.tuple);
        let mut flow = self.into_flow(&tracer.view.domain, &tracer.names, hosts);
        flow.destination.dns_names = dns_names;
        flow
    }

    pub(super) fn into_flow(self, domain: &Label, names: &Names, hosts: Vec<String>) -> Flow {
        let Self { seen, rules, step } = self;
        let [sent, received] = seen
            .counts
            .map(|it| it.map(|(packets, bytes)| Traffic { packets, bytes }));
        Flow {
            last_seen: rfc3339(Stamp {
                millis: seen.time,
                logical: 0,
            }),
            domain: domain.to_string(),
            hosts,
            protocol: protocol_name(seen.tuple.protocol),
            source: end(names, seen.tuple.source),
            destination: end(names, seen.tuple.destination),
            translated_source: seen.translated_source.map(|it| end(names, it)),
            original_destination: seen.original_destination.map(|it| end(names, it)),
            state: seen
                .outcome
                .state()
                .map_or(
                    "dropped",
                    |it| if rules.iter().all(|it| it.allows) { it } else { "denied" },
                )
                .into(),
            reason: seen.outcome.reason().map(Into::into),
            sent,
            received,
            rules: rules.into_iter().map(Into::into).collect(),
            step,
        }
    }
}

pub(super) fn rules(path: &Path) -> Vec<Decision> {
    path.steps.iter().filter_map(|it| it.decision.clone()).collect()
}

pub(super) fn end(names: &Names, at: SocketAddr) -> FlowEnd {
    FlowEnd {
        address: at.ip(),
        port: at.port(),
        name: names.get(&at.ip()).map(Label::to_string),
        dns_names: Vec::new(),
    }
}

pub(super) fn protocol_name(number: u8) -> String {
    PROTOCOLS
        .iter()
        .find(|it| it.1 == number)
        .map_or_else(|| number.to_string(), |it| it.0.into())
}

pub(super) fn protocol_number(name: &str) -> Result<u8, ApiError> {
    let number = PROTOCOLS
        .iter()
        .find(|it| it.0.eq_ignore_ascii_case(name))
        .map(|it| it.1)
        .or(name.parse().ok());
    number.ok_or_else(|| {
        ApiError::bad_request(format!(
            "unknown protocol {}; use tcp, udp, sctp, icmp or a number up to 255",
            excerpt(name)
        ))
    })
}

/// The conntrack zone of the endpoint with this name.
pub(super) fn zone_of_endpoint(tracer: &Tracer, text: &str) -> Option<u32> {
    let endpoint = tracer.view.endpoints.get(&text.parse::<Label>().ok()?)?;
    Some(tracer.domain.networks.get(&endpoint.spec.network)?.conntrack_zone)
}

/// Resolves user input to addresses. It may be an address, the name of an endpoint, load balancer or floating IP, or a
/// DNS name of the domain.
pub(super) fn addresses(Tracer { view, .. }: &Tracer, text: &str) -> Result<Vec<IpAddr>, ApiError> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(vec![address.to_canonical()]);
    }
    let object = |name: Label| {
        let balancer = || {
            Some(
                view.edge
                    .balancers
                    .iter()
                    .find(|(key, _)| key.1 == name)?
                    .1
                    .addresses
                    .to_vec(),
            )
        };
        let floating = || {
            Some(vec![
                view.edge.floating_ips.iter().find(|(key, _)| key.1 == name)?.1.address,
            ])
        };
        view.endpoints
            .get(&name)
            .map(|it| it.addresses().collect())
            .or_else(balancer)
            .or_else(floating)
    };
    let named = text
        .parse()
        .ok()
        .and_then(object)
        .or_else(|| resolve(view, text.parse().ok()?, object));
    named.ok_or_else(|| {
        ApiError::not_found(format!(
            "{} is neither an address nor an endpoint, load balancer or DNS name of domain {}",
            excerpt(text),
            view.domain
        ))
    })
}

/// Follows the domain's records and aliases. Outside names are not resolved.
fn resolve(view: &View, mut name: DnsName, object: impl Fn(Label) -> Option<Vec<IpAddr>>) -> Option<Vec<IpAddr>> {
    const CNAMES_MAX: usize = 8;
    let qualified = |name: &DnsName| name.qualified(view.domain.as_str());
    for _ in 0..CNAMES_MAX {
        let wanted = qualified(&name);
        let records = view
            .networks
            .values()
            .flat_map(|it| &it.spec.dns)
            .flat_map(|dns| dns.records.iter());
        let data = Vec::from_iter(records.filter(|it| qualified(it.name()) == wanted).map(|it| it.data()));
        if let Some(RecordData::Cname(target)) = data.first() {
            name = target.clone();
            continue;
        }
        let fixed = data.iter().filter_map(|it| {
            if let RecordData::Address(address) = it {
                Some(*address)
            } else {
                None
            }
        });
        let label = wanted
            .strip_suffix(&format!(".{}.internal", view.domain))
            .and_then(|it| it.parse().ok());
        let aliased = view
            .endpoints
            .values()
            .filter(|it| it.spec.dns_names().any(|it| qualified(it) == wanted));
        let found = fixed
            .chain(label.and_then(&object).unwrap_or_default())
            .chain(aliased.flat_map(|it| it.addresses()));
        return Some(Vec::from_iter(found)).filter(|it| !it.is_empty());
    }
    None
}
