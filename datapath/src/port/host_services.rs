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

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Dnat,
    Zone,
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
            rules += &format!(
                "{} {};",
                from_outside(),
                self.choose(local, "counter drop comment \"no local backend\"")
            );
        }
        if translates {
            rules += &format!("ct mark set ct mark | {HIDE_MARK};");
        }
        rules + &self.choose(&self.service.targets, "counter reject comment \"no backend\"") + ";"
    }

    fn choose(&self, targets: &[SocketAddr], refusal: &str) -> String {
        let (family, protocol) = (self.family(), self.listener.port.protocol);
        let (selector, slots) = match targets {
            [] if self.purpose == Purpose::Dnat => return refusal.into(),
            [] => return "accept".into(),
            [_, _, ..] if self.service.has_affinity => {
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
