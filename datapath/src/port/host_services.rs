//! The nftables rules for load balancers with `nodes`.
//!
//! Each port has a chain that translates. For UDP, a second chain makes the same choice earlier, and puts the flow into its
//! target's conntrack zone.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;

use overlay::fact::HOST_INTERFACE;
use overlay::forwarding::HostOptions;
use overlay::forwarding::host_service::{HostService, Listener};
use overlay::object::load_balancer::ServiceProtocol;

/// The bit in a connection's mark that gives it the host's address, so that replies return through this host.
pub(super) const HIDE_MARK: u32 = 0x2000;
/// Sticky clients are hashed into this many buckets.
const BUCKETS: usize = 256;
/// A choice among at most this many backends is remembered. Each costs a rule that UDP packets pass.
const REMEMBERED_MAX: usize = 128;
/// As conntrack's default for an answered flow.
const UDP_SECONDS: u32 = 120;

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Dnat,
    Zone,
}

/// The sets in which rules remember a client's or a UDP flow's backend. While one is full, the hash decides.
pub(super) fn dynamic_sets(version: u8) -> String {
    String::from_iter([("clients", ""), ("flows", ". inet_service")].map(|(name, port)| {
        format!("add set inet fabric {name}{version} {{ type ipv{version}_addr {port} . mark; flags dynamic,timeout; size 65536; }}\n")
    }))
}

/// The chains `dnat_services` and `zone_services`, and those that they lead to.
pub(super) fn chains(options: &HostOptions) -> String {
    let mut script = String::new();
    for (purpose, prefix) in [(Purpose::Dnat, "dnat"), (Purpose::Zone, "zone")] {
        let mut lookups = BTreeMap::<_, Vec<_>>::new();
        for (number, (listener, service)) in options.services.iter().enumerate() {
            if purpose == Purpose::Zone && listener.port.protocol != ServiceProtocol::Udp {
                continue;
            }
            let chain = Chain {
                purpose,
                listener,
                service,
            };
            script += &format!("chain {prefix}_{number} {{ {} }}\n", chain.rules());
            let (family, loopback) = (chain.family(), if listener.port.ipv4 { "127.0.0.0/8" } else { "::1" });
            let (lookup, address) = match listener.address {
                Some(address) => (format!("{family} daddr ."), format!("{address} .")),
                None => (
                    format!("{family} daddr != {loopback} fib daddr type local"),
                    String::new(),
                ),
            };
            let element = format!(
                "{address} {} . {} : goto {prefix}_{number}",
                listener.port.protocol as u8, listener.port.port
            );
            lookups.entry(lookup).or_default().push(element);
        }
        let rules = lookups.iter().filter_map(|(lookup, elements)| {
            Some(format!("{lookup} meta l4proto . th dport vmap {};", set(elements)?))
        });
        script += &format!("chain {prefix}_services {{ {} }}\n", String::from_iter(rules));
    }
    script
}

struct Chain<'a> {
    purpose: Purpose,
    listener: &'a Listener,
    service: &'a HostService,
}

impl Chain<'_> {
    fn family(&self) -> &'static str {
        if self.listener.port.ipv4 { "ip" } else { "ip6" }
    }

    fn rules(&self) -> String {
        let (mut rules, translates) = (String::new(), self.purpose == Purpose::Dnat);
        if translates && let Some(ranges) = &self.service.source_ranges {
            rules.extend(set(ranges).map(|ranges| format!("{} saddr != {ranges} ", self.family())));
            rules += "counter drop comment \"source range\";";
        }
        if let Some(local) = &self.service.local {
            rules += &self.remember(&from_outside(), local);
            rules += &format!(
                "{} {};",
                from_outside(),
                self.choose(local, "counter drop comment \"no local backend\"")
            );
        }
        if translates {
            rules += &format!("ct mark set ct mark | {HIDE_MARK};");
        }
        rules += &self.remember("", &self.service.targets);
        rules + &self.choose(&self.service.targets, "counter reject comment \"no backend\"") + ";"
    }

    /// The rules that keep a client or a UDP flow on its backend while others join.
    fn remember(&self, condition: &str, targets: &[SocketAddr]) -> String {
        let (family, protocol) = (self.family(), self.listener.port.protocol);
        let (name, port, seconds) = match self.service.affinity_seconds {
            Some(seconds @ 1..) => ("clients", "", seconds),
            None if protocol == ServiceProtocol::Udp => ("flows", ". udp sport", UDP_SECONDS),
            _ => return String::new(),
        };
        let backends = Vec::from_iter(targets.chunk_by(PartialEq::eq));
        if backends.len() > REMEMBERED_MAX {
            return String::new();
        }
        let set = format!("@{name}{}", if self.listener.port.ipv4 { 4 } else { 6 });
        let (mut known, mut new, mut remaining) = (String::new(), String::new(), targets.len());
        for copies in backends {
            let (target, weight) = (copies[0], copies.len());
            let listener = (self.listener.address, protocol as u8, self.listener.port.port);
            let id = BuildHasherDefault::<DefaultHasher>::new().hash_one((listener, target)) as u32;
            // A key cannot contain a plain constant.
            let key = format!("{family} saddr {port} . (meta mark & 0 | {id})");
            let action = match self.purpose {
                Purpose::Dnat => format!("meta l4proto {} dnat {family} to {target}", protocol as u8),
                Purpose::Zone => format!("ct original zone set {} accept", zone_of(&target)),
            };
            let take = format!("update {set} {{ {key} timeout {seconds}s }} {action};");
            known += &format!("{condition} {key} {set} {take}");
            new += &format!("{condition} numgen random mod {remaining} < {weight} {take}");
            remaining -= weight;
        }
        known + &new
    }

    fn choose(&self, targets: &[SocketAddr], refusal: &str) -> String {
        let (family, protocol) = (self.family(), self.listener.port.protocol);
        let (selector, slots) = match targets {
            [] if self.purpose == Purpose::Dnat => return refusal.into(),
            [] => return "accept".into(),
            [_, _, ..] if self.service.affinity_seconds.is_some() => {
                (format!("jhash {family} saddr mod {BUCKETS} seed 0x1"), buckets(targets))
            }
            [_, _, ..] if protocol == ServiceProtocol::Udp => (
                format!("jhash {family} saddr . udp sport mod {BUCKETS} seed 0x1"),
                buckets(targets),
            ),
            _ => (format!("numgen random mod {}", targets.len()), targets.to_vec()),
        };
        let elements = slots.iter().enumerate().map(|(slot, target)| match self.purpose {
            Purpose::Dnat => format!("{slot} : {} . {}", target.ip(), target.port()),
            Purpose::Zone => format!("{slot} : {}", zone_of(target)),
        });
        let map = set(elements).unwrap_or_default();
        match self.purpose {
            Purpose::Dnat => format!(
                "meta l4proto {} dnat {family} addr . port to {selector} map {map}",
                protocol as u8
            ),
            Purpose::Zone => format!("ct original zone set {selector} map {map} accept"),
        }
    }
}

/// Assigns the buckets by rendezvous hashing, so that only those of a target that joins or leaves move.
fn buckets(targets: &[SocketAddr]) -> Vec<SocketAddr> {
    let shares = targets
        .chunk_by(PartialEq::eq)
        .flat_map(|copies| copies.iter().enumerate());
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let winners = (0..BUCKETS).filter_map(|bucket| shares.clone().max_by_key(|share| hasher.hash_one((bucket, share))));
    winners.map(|(_, target)| *target).collect()
}

/// Matches packets that come neither from the host nor from the domain.
pub(super) fn from_outside() -> String {
    format!("meta iif != 0 iifname != \"{HOST_INTERFACE}\"")
}

/// An anonymous set or map, which cannot be empty.
pub(super) fn set(elements: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let elements = Vec::from_iter(elements.into_iter().map(|element| element.to_string()));
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

/// A hash of the target that is the same in every release. It is never 0, the zone of untranslated flows.
pub(super) fn zone_of(target: &SocketAddr) -> u32 {
    const PRIME: u32 = 65_521;
    target
        .to_string()
        .bytes()
        .fold(0, |hash, byte| (hash * 256 + u32::from(byte)) % PRIME)
        + 1
}
