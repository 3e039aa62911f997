//! The nftables rules of the host port. They keep the host from forwarding for the domain, and translate node ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use overlay::fact::HOST_INTERFACE;
use overlay::forwarding::{HostOptions, NodePort};
use overlay::object::load_balancer::ServiceProtocol;

use super::host_services::{self, HIDE_MARK, from_outside, set, zone_of};
use crate::error::Error;
use crate::sys::nftables;

/// The bit in connection and packet marks that routes a reply back through the host port.
pub(super) const REPLY_MARK: u32 = 0x1000;
/// Deletes the table, whether it exists or not.
const DELETE: &str = "table inet fabric\ndelete table inet fabric\n";

/// Returns the script that replaces the rules atomically. The sets that remember backends keep their elements.
///
/// Both ends of the veth are in one namespace, so the kernel does not clear packet marks between them. Tunnel packets
/// from the domain could inject frames into other domains. An invalid reply to a node port's client is not
/// translated back, and the host would answer it with a reset that ends the connection. A workload's packet to a node port
/// returns through the same interface, which makes the kernel send redirects that nobody can follow.
///
/// Policies take the port's own addresses for the host's processes, so no other program may give them to a forwarded
/// connection. A connection's first source translation is final, so Fabric's has the earliest priority that NAT allows.
/// Its destination translation yields to kube-proxy's during a migration, because kube-proxy rejects forwarded ClusterIPs.
///
/// The kernel translates a flow only by its first packet, and a UDP flow may never end. Each target therefore has its own
/// conntrack zone, in which a flow starts afresh when its node port is added or changed. Another host may reuse a UDP tuple
/// on the underlay that it has used through the domain, so replies follow the latest request.
pub(super) fn script(options: &HostOptions, own: &[IpAddr], [vxlan, geneve]: [u16; 2]) -> String {
    let sets = [true, false].map(|ipv4| named_sets(options, ipv4)).concat();
    let [source4, source6] = [true, false].map(|ipv4| source_translation(options, ipv4));
    let port = format!("\"{HOST_INTERFACE}\"");
    let invalid = String::from_iter(options.addresses.iter().map(|address| {
        let family = family(address);
        format!("iifname {port} {family} daddr {address} ct state invalid counter drop comment \"invalid packet\";")
    }));
    let relayed = String::from_iter(own.iter().map(|address| {
        format!(
            "ct original {} daddr {address} counter drop comment \"relayed between workloads\";",
            family(address)
        )
    }));
    let is_distinct = |own: &&IpAddr| options.addresses.iter().any(|it| it.is_ipv4() == own.is_ipv4());
    let disguised = String::from_iter(own.iter().filter(is_distinct).map(|address| {
        let family = family(address);
        let forwarded = "ct status dnat ct direction original meta iif != 0";
        format!("oifname {port} {forwarded} {family} saddr {address} counter drop comment \"forwarded as the host\";")
    }));
    let admitted = String::from_iter(options.forward_from.iter().map(|prefix| {
        let family = family(&prefix.addr());
        let clients = format!("ct original {family} saddr {prefix}");
        format!(
            "iifname != {port} oifname {port} ct direction original {clients} ct mark set ct mark | {HIDE_MARK} accept;\
             iifname {port} ct direction reply {clients} accept;"
        )
    }));
    let (services, sources) = (host_services::chains(options), transparent_sources(options, own));
    format!(
        r#"table inet fabric
flush table inet fabric
{sets}
table inet fabric {{
{services}
    chain zones {{
        meta l4proto udp jump zone_services
        meta l4proto udp ip daddr != 127.0.0.0/8 fib daddr type local ct original zone set udp dport map @zones4
        meta l4proto udp ip6 daddr != ::1 fib daddr type local ct original zone set udp dport map @zones6
    }}
    chain zone_inbound {{ type filter hook prerouting priority -300; jump zones; }}
    chain zone_local {{ type filter hook output priority -300; jump zones; }}
    chain node_ports {{
        jump dnat_services
        ip daddr != 127.0.0.0/8 fib daddr type local dnat ip to meta l4proto . th dport map @node_ports4
        ip6 daddr != ::1 fib daddr type local dnat ip6 to meta l4proto . th dport map @node_ports6
    }}
    chain dnat_inbound {{ type nat hook prerouting priority -99; jump node_ports; }}
    chain dnat_local {{ type nat hook output priority -99; jump node_ports; }}
    chain client_source {{
        meta nfproto ipv4 {source4}
        meta nfproto ipv6 {source6}
    }}
    chain snat_to_domain {{
        type nat hook postrouting priority -199
        ct status dnat ct mark & {HIDE_MARK} != 0 oifname != {{ {port}, "lo" }} masquerade
        oifname != {port} accept
        ct mark & {HIDE_MARK} != 0 goto client_source
        {sources}
        ct status & dnat == 0 accept
        meta iif != 0 goto client_source
        ip daddr @frontends4 goto client_source
        ip6 daddr @frontends6 goto client_source
        masquerade
    }}
    chain from_domain {{ type filter hook prerouting priority -300; iifname {port} meta mark set 0; }}
    chain to_domain {{
        type filter hook postrouting priority 300
        oifname != {port} accept
        meta mark set 0
        icmp type redirect counter drop comment "redirect"
        icmpv6 type nd-redirect counter drop comment "redirect"
        {disguised}
    }}
    chain input {{
        type filter hook input priority 0
        iifname {port} udp dport {{ {vxlan}, {geneve} }} counter drop comment "tunnel packet from the domain"
        {invalid}
        iifname {port} ct state new jump mark_replies
        meta l4proto udp ct direction original jump mark_replies
    }}
    chain mark_replies {{
        iifname {port} fib saddr oifname != {port} ct mark set ct mark | {REPLY_MARK}
        iifname != {port} ct mark & {REPLY_MARK} != 0 ct mark set ct mark ^ {REPLY_MARK}
    }}
    chain replies {{
        type route hook output priority -150
        ct direction reply ct mark & {REPLY_MARK} != 0 meta mark set meta mark | {REPLY_MARK}
    }}
    chain relay {{
        ip daddr @frontends4 return
        ip6 daddr @frontends6 return
        {relayed}
    }}
    chain forward {{
        type filter hook forward priority 0
        iifname {port} oifname {port} ct direction original jump relay
        ct status dnat accept
        {admitted}
        iifname {port} counter drop comment "forwarding from the domain"
        oifname {port} counter drop comment "forwarding into the domain"
    }}
}}
"#
    )
}

/// Forwarded clients of local backends keep their addresses. The host's own connections get the port's address in place of one
/// that other hosts would refuse.
fn transparent_sources(options: &HostOptions, own: &[IpAddr]) -> String {
    let mut rules = String::new();
    for name in ["ip", "ip6"].into_iter().filter(|_| options.is_transparent) {
        let has_family = |address: &&IpAddr| family(address) == name;
        if let Some(backends) = set(options.local_backends.iter().filter(has_family)) {
            rules += &format!(
                "ct status dnat {} {name} daddr {backends} snat {name} to {name} saddr;",
                from_outside()
            );
        }
        if let Some(known) = set(own.iter().chain(&options.addresses).filter(has_family)) {
            rules += &format!("ct status & dnat == 0 meta iif 0 {name} saddr != {known} masquerade;");
        }
    }
    rules
}

fn family(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// Declares one family's sets, and replaces the elements of those that describe node ports.
fn named_sets(options: &HostOptions, ipv4: bool) -> String {
    type Element = fn(&NodePort, &SocketAddr) -> Option<String>;
    let version = if ipv4 { 4 } else { 6 };
    let define = |kind: &str, name: &str, types: &str, element: Element| {
        let name = format!("inet fabric {name}{version}");
        let ports = options.node_ports.iter().filter(|(key, _)| key.ipv4 == ipv4);
        let elements = set(BTreeSet::from_iter(
            ports.filter_map(|(key, target)| element(key, target)),
        ));
        let added = elements.map(|elements| format!("add element {name} {elements}\n"));
        format!(
            "add {kind} {name} {{ {types}; }}\nflush {kind} {name}\n{}",
            added.unwrap_or_default()
        )
    };
    let ports = format!("type inet_proto . inet_service : ipv{version}_addr . inet_service");
    define("map", "node_ports", &ports, translation)
        + &define("map", "zones", "typeof udp dport : ct zone", zone)
        + &define("set", "frontends", &format!("type ipv{version}_addr"), |_, target| {
            Some(target.ip().to_string())
        })
        + &host_services::dynamic_sets(version)
}

fn translation(key: &NodePort, target: &SocketAddr) -> Option<String> {
    Some(format!(
        "{} . {} : {} . {}",
        key.protocol as u8,
        key.port,
        target.ip(),
        target.port()
    ))
}

fn zone(key: &NodePort, target: &SocketAddr) -> Option<String> {
    (key.protocol == ServiceProtocol::Udp).then(|| format!("{} : {}", key.port, zone_of(target)))
}

/// Uses the host's own address if possible, so that policies can tell the clients of its translated ports from the host's
/// processes.
///
/// The client's port is kept where possible. When a client reuses a port, conntrack forgets the old connection although
/// the backend is still in TIME-WAIT. With random ports, another client may get that port, and its SYN is rejected.
fn source_translation(options: &HostOptions, ipv4: bool) -> String {
    match options.addresses.iter().find(|it| it.is_ipv4() == ipv4) {
        Some(IpAddr::V4(address)) => format!("snat ip to {address}"),
        Some(IpAddr::V6(address)) => format!("snat ip6 to {address}"),
        None => "masquerade".to_owned(),
    }
}

pub(super) async fn remove() -> Result<(), Error> {
    nftables::run(DELETE).await.map(drop)
}
