//! Expands shorthand spellings of values, by field name. Stored objects have only the canonical forms.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::tree::{Node, Value};
use crate::types::dns_name::DnsName;
use crate::types::range::{self, AddressRange};

/// The longest list of addresses that any field takes.
const RANGE_MAX: usize = 1024;

/// The type of a field's value, or of each item if it is a list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Address,
    Prefix,
    /// The name of another object of the domain.
    Reference,
    Other,
}

impl Content {
    fn of(field: &str) -> Self {
        match field {
            "address" | "addresses" | "snatAddresses" | "virtualAddresses" | "nextHops" | "via" | "dnsServers"
            | "ntpServers" | "nextServer" | "innerAddress" | "routerAddresses" | "poolAddresses" | "intercept"
            | "gateways" | "dhcpServers" | "external" => Self::Address,
            "cidrs" | "except" | "prefix" | "routedPrefixes" | "addressPool" | "vteps" | "accept"
            | "allowedAddresses" | "sourceRanges" | "forwardFrom" => Self::Prefix,
            "network" | "networks" | "router" | "gateway" | "endpoint" | "draining" | "function" | "mirrorTo"
            | "in" | "out" | "parent" | "extends" | "addressSets" => Self::Reference,
            _ => Self::Other,
        }
    }
}

/// The canonical spelling of a field's scalar, or of an item of its list.
pub(super) fn text<'a>(field: &str, domain: &str, text: &'a str) -> Result<Cow<'a, str>, String> {
    let canonical = match (field, Content::of(field)) {
        ("description", _) if text.contains(['\n', '\t']) => Some(Vec::from_iter(text.split_whitespace()).join(" ")),
        ("protocol", _) => Some(text.to_ascii_lowercase()),
        ("ports", _) => text
            .split_once('-')
            .map(|(low, high)| format!("{}-{}", low.trim(), high.trim())),
        ("mac" | "allowedMacs", _) => mac(text),
        ("allowedHosts" | "nodes" | "standbyNode", _) => node_name(text),
        ("allowedAddresses", _) => None,
        (_, Content::Prefix) => {
            // Do not turn 0.0.0.0 or :: into a host prefix: the author may mean all addresses.
            let host = text.parse::<IpAddr>().ok().filter(|it| !it.is_unspecified());
            host.map(|it| IpNet::from(it).to_string())
        }
        (_, Content::Address) => match range::address(text) {
            None if text.parse::<IpNet>().is_ok() => {
                return Err(format!(
                    "{text} is a prefix, but this field takes single addresses; in a list, FIRST-LAST gives a range"
                ));
            }
            None => return Err(format!("expected an IP address, not {text:?}")),
            address => address.map(|it| it.to_string()),
        },
        (_, Content::Reference) => match text.split_once('/') {
            Some(("builtin", _)) | None => None,
            Some((owner, name)) if owner == domain => Some(name.to_owned()),
            Some(_) => {
                return Err(format!(
                    "{text:?} is in another domain; an object can refer only to those of its own"
                ));
            }
        },
        _ => None,
    };
    Ok(canonical.map_or(text.into(), Cow::Owned))
}

/// Expands the shorthand for a struct, which is recognized by its field names. Returns `None` if no shorthand applies.
pub(super) fn mapping(fields: &[&str], node: &Node) -> Result<Option<Node>, String> {
    let scalar = |text: &str| Node::scalar(text, true, node.line);
    let entries = match (fields, node.entries(), node.text().filter(|_| !node.is_null())) {
        (["enabled", ..], None, Some(_)) => vec![(scalar("enabled"), node.clone())],
        (["enabled", ..], Some(entries), _) if node.get("enabled").is_none() => {
            [entries, &[(scalar("enabled"), scalar("true"))]].concat()
        }
        (["protocol", "port", "targetPort", ..], None, Some(text)) => {
            // PORT[:TARGET][/PROTOCOL], as container runtimes write it.
            let (ports, protocol) = split_protocol(text).unwrap_or((text, "tcp"));
            let values = std::iter::once(protocol).chain(ports.splitn(2, ':'));
            fields
                .iter()
                .zip(values)
                .map(|(key, value)| (scalar(key), scalar(value)))
                .collect()
        }
        (["matchLabels", ..], ..) => match flat_labels(node) {
            Some(labels) => vec![(scalar("matchLabels"), with_entries(node, labels))],
            None => return Ok(None),
        },
        (["node", "interface", ..], Some(entries), _) => entries.iter().map(short_node_name).collect(),
        (["name", "type", "value", "ttl"], Some(entries), _) => record(node, entries)?,
        (_, Some(entries), _) if fields.contains(&"backends") => entries.iter().map(service_ports).collect(),
        _ => return Ok(None),
    };
    Ok(Some(with_entries(node, entries)))
}

pub(super) fn with_entries(node: &Node, entries: Vec<(Node, Node)>) -> Node {
    let mut node = node.clone();
    node.value = Value::Map(entries.into());
    node
}

/// The labels of a selector that is written as `{app: web}` or `app=web`.
fn flat_labels(node: &Node) -> Option<Vec<(Node, Node)>> {
    let Some(entries) = node.entries() else {
        let scalar = |text: &str| Node::scalar(text.trim(), false, node.line);
        let pairs = node.text()?.split(',').map(|pair| pair.split_once('='));
        return pairs
            .map(|pair| pair.map(|(key, value)| (scalar(key), scalar(value))))
            .collect();
    };
    let is_label = |(key, value): &(Node, Node)| {
        key.text()
            .is_some_and(|key| !key.to_ascii_lowercase().starts_with("match"))
            && value.text().is_some()
            && !value.is_null()
    };
    (!entries.is_empty() && entries.iter().all(is_label)).then(|| entries.to_vec())
}

/// A DNS record with its type in upper case and canonical names.
fn record(node: &Node, entries: &[(Node, Node)]) -> Result<Vec<(Node, Node)>, String> {
    let kind = node.get("type").filter(|it| !it.is_null()).and_then(Node::text);
    let kind = kind.map(|it| it.to_ascii_uppercase()).unwrap_or_default();
    let name = |text: &str| {
        text.parse::<DnsName>()
            .map_or_else(|_| text.to_owned(), |it| it.to_string())
    };
    let canonical = |key: &str, text: &str| match (key, kind.as_str()) {
        ("type", _) => Ok(Some(kind.clone())),
        ("name", "PTR") if let Some(address) = range::address(text) => Ok(Some(DnsName::reverse(address).to_string())),
        ("name", _) if text.starts_with('*') => Err(format!("{text:?}: records cannot have wildcards")),
        ("name", _) => Ok(Some(name(text))),
        ("value", "TXT") if text.len() > 1 && text.starts_with('"') && text.ends_with('"') => {
            Err("write a TXT value without zone-file quotes, which would become part of the text".to_owned())
        }
        ("value", "CNAME" | "PTR" | "MX" | "SRV") => {
            let mut words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
            match words.last_mut() {
                Some(target) if range::address(target.trim_end_matches('.')).is_some() => {
                    return Err(format!(
                        "a {kind} record points to a name, but {target} is an address; an address needs an A or AAAA record"
                    ));
                }
                Some(target) => *target = name(target),
                None => {}
            }
            Ok(Some(words.join(" ")))
        }
        ("value", "" | "A" | "AAAA") => Ok(range::address(text).map(|it| it.to_string())),
        _ => Ok(None),
    };
    let entry = |(key, value): &(Node, Node)| {
        let texts = key.text().zip(value.text().filter(|_| !value.is_null()));
        let text = texts.map_or(Ok(None), |(key, text)| canonical(key, text))?;
        Ok((
            key.clone(),
            text.map_or_else(|| value.clone(), |text| Node::scalar(&text, false, value.line)),
        ))
    };
    entries.iter().map(entry).collect()
}

/// The name of the node that has a host name such as `Host1.example.com`.
fn node_name(text: &str) -> Option<String> {
    let first = text.split('.').next().filter(|_| text.parse::<IpAddr>().is_err());
    first.map(str::to_ascii_lowercase)
}

/// Shortens the `node` of a binding.
fn short_node_name((key, value): &(Node, Node)) -> (Node, Node) {
    let name = value.text().filter(|_| key.is("node") && !value.is_null());
    let short = name
        .and_then(|it| node_name(it))
        .map(|it| Node::scalar(&it, false, value.line));
    (key.clone(), short.unwrap_or_else(|| value.clone()))
}

fn mac(text: &str) -> Option<String> {
    let digits = text.replace(['-', '.'], "");
    (digits.len() == 12 && digits.bytes().all(|c| c.is_ascii_hexdigit()))
        .then(|| [0, 2, 4, 6, 8, 10].map(|at| &digits[at..at + 2]).join(":"))
}

/// Expands one list item, such as a range or a comma-separated string, into the items that it stands for.
pub(super) fn items(field: &str, item: &Node) -> Result<Vec<Node>, String> {
    if let Some(range) = range_of_bounds(item) {
        return items(field, &range);
    }
    let Some(text) = item.text().filter(|_| !matches!(field, "" | "config" | "default")) else {
        let rules = matches!(field, "ingress" | "egress").then(|| echo_rules(item).or_else(|| protocol_rules(item)));
        let rules = rules.flatten();
        return Ok(rules.unwrap_or_else(|| vec![item.clone()]));
    };
    let (content, mut items) = (Content::of(field), Vec::new());
    let scalar = |text: &str| Node::scalar(text, false, item.line);
    if field == "sshKeys" {
        return Ok(ssh_keys(text).into_iter().map(scalar).collect());
    }
    let parts = Vec::from_iter(text.trim_matches('\n').split([',', '\n']).map(str::trim));
    if let ("allocationRanges", [first, last]) = (field, &parts[..])
        && parts.iter().all(|part| part.parse::<IpAddr>().is_ok())
    {
        return Err(format!(
            "{text:?} is ambiguous: write {first}-{last} for the range, or [{first}, {last}] for two addresses"
        ));
    }
    for part in parts {
        let is_ip = matches!(content, Content::Address | Content::Prefix);
        match AddressRange::parse(part).filter(|_| is_ip).transpose()? {
            Some(range) if content == Content::Prefix => {
                items.extend(range.prefixes().iter().map(|it| scalar(&it.to_string())))
            }
            Some(range) => items.extend(range.addresses().take(RANGE_MAX + 1).map(|it| scalar(&it.to_string()))),
            None if text.contains([',', '\n']) => items.push(scalar(part)),
            None => items.push(item.clone()),
        }
        if is_ip && items.len() > RANGE_MAX {
            return Err(format!("{text:?} has more than {RANGE_MAX} entries"));
        }
    }
    Ok(items)
}

/// Turns `{start: A, end: B}` into `A-B`.
fn range_of_bounds(item: &Node) -> Option<Node> {
    item.entries().filter(|entries| entries.len() == 2)?;
    let bounds = |(first, last)| item.get(first)?.text().zip(item.get(last)?.text());
    let (first, last) = [("start", "end"), ("first", "last"), ("from", "to")]
        .into_iter()
        .find_map(bounds)?;
    Some(Node::scalar(&format!("{first}-{last}"), false, item.line))
}

/// The keys in the text of an `authorized_keys` file, also if YAML has folded its lines into one.
fn ssh_keys(text: &str) -> Vec<&str> {
    let mut keys = Vec::new();
    for line in text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        // A key begins with its type, the word before the Base64.
        let starts = line
            .match_indices(" AAAA")
            .skip(1)
            .filter_map(|(at, _)| line[..at].rfind(' '));
        let is_type = |at: &usize| {
            [" ssh-", " ecdsa-", " sk-"]
                .iter()
                .any(|name| line[*at..].starts_with(name))
        };
        let mut from = 0;
        for to in starts.filter(is_type).chain([line.len()]) {
            keys.push(&line[std::mem::replace(&mut from, to)..to]);
        }
    }
    keys
}

/// Splits a rule with ports such as `[53/udp, 53/tcp]` into one rule per protocol, because a rule holds only one.
fn protocol_rules(rule: &Node) -> Option<Vec<Node>> {
    let (ports, given) = (rule.get("ports")?, rule.get("protocol").and_then(Node::text));
    let mut by_protocol = BTreeMap::<String, Vec<String>>::new();
    for item in ports.items().iter() {
        for text in item.text()?.split(',').map(str::trim) {
            let (port, protocol) = split_protocol(text)?;
            given.is_none_or(|it| it.eq_ignore_ascii_case(protocol)).then_some(())?;
            by_protocol
                .entry(protocol.to_ascii_lowercase())
                .or_default()
                .push(port.into());
        }
    }
    let scalar = |text: &str| Node::scalar(text, false, ports.line);
    let others = rule
        .entries()?
        .iter()
        .filter(|(key, _)| !key.is("ports") && !key.is("protocol"));
    let rules = by_protocol.iter().map(|(protocol, ports)| {
        let own = [
            (scalar("protocol"), scalar(protocol)),
            (scalar("ports"), scalar(&ports.join(","))),
        ];
        with_entries(rule, others.clone().cloned().chain(own).collect())
    });
    Some(Vec::from_iter(rules)).filter(|it| !it.is_empty())
}

/// The ports and the protocol of `53/udp` or `udp/53`.
fn split_protocol(text: &str) -> Option<(&str, &str)> {
    let (left, right) = text.split_once('/')?;
    Some(if left.starts_with(char::is_alphabetic) {
        (right, left)
    } else {
        (left, right)
    })
}

/// Turns a load balancer's `ports: 8000-8002/udp` into single ports.
fn service_ports((key, value): &(Node, Node)) -> (Node, Node) {
    let expand = |item: &Node| {
        let text = item.text()?;
        let (ports, protocol) = split_protocol(text).unwrap_or((text, "tcp"));
        let (first, last) = ports.split_once('-')?;
        let range = Some(first.trim().parse::<u16>().ok()?..=last.trim().parse().ok()?).filter(|it| !it.is_empty())?;
        let single = |port| Node::scalar(&format!("{port}/{protocol}"), false, item.line);
        Some(Vec::from_iter(range.take(RANGE_MAX).map(single)))
    };
    let mut ports = value.clone();
    if key.is("ports") && !value.is_null() {
        let items = value.items();
        let expanded = items
            .iter()
            .flat_map(|it| expand(it).unwrap_or_else(|| vec![it.clone()]));
        ports.value = Value::List(expanded.take(RANGE_MAX).collect());
    }
    (key.clone(), ports)
}

/// Expands a rule whose `icmpType` is `echo-request` or `echo-reply` into one rule per IP version, because ICMP and
/// ICMPv6 number these types differently and a rule holds only one number.
fn echo_rules(rule: &Node) -> Option<Vec<Node>> {
    let numbers = match &*rule.get("icmpType")?.text()?.to_ascii_lowercase() {
        "echo-request" => ["8", "128"],
        "echo-reply" => ["0", "129"],
        _ => return None,
    };
    let only_v6 = rule.get("protocol")?.text()?.contains('6');
    let rules = numbers.into_iter().skip(only_v6.into()).map(|number| {
        let entries = rule.entries()?.iter().cloned().map(|(key, value)| {
            let value = if key.is("icmpType") {
                Node::scalar(number, true, value.line)
            } else {
                value
            };
            (key, value)
        });
        Some(with_entries(rule, entries.collect()))
    });
    rules.collect()
}
