//! A lab of three hosts, an upstream router and a remote machine.
//!
//! ```text
//! fab1…3                       upstream                        remote
//! ext0 ─── 203.0.113.0/24 ─── br0    wan ─── 198.51.100.0/24 ─── eth0
//!          2001:db8:e::/64                   2001:db8:f::/64
//! ```

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::Result;
use fabric_tests::fault::pins;
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, output, run};
use fabric_tests::vm::sysctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::web::Server;

/// An IPv4 and an IPv6 address.
pub(super) type Dual = [IpAddr; 2];

pub(super) const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
pub(super) const NEXT_HOP: Dual = external(1);
pub(super) const REMOTE: Dual = wan(2);
/// A second address of the remote machine, reached over a route with an MTU of 1300.
pub(super) const NARROW: Dual = wan(3);

pub(super) struct World {
    _server: Server,
    pub(super) remote: Netns,
    pub(super) upstream: Netns,
    pub(super) lab: Lab,
}

impl World {
    pub(super) fn up(name: &str) -> Result<Self> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let lab = Lab::empty(name, HOSTS.len())?;
        let (upstream, remote) = (Netns::make(lab.netns("upstream"))?, Netns::make(lab.netns("remote"))?);
        wire(&upstream, &remote)?;
        let world = Self {
            _server: Server::start(&remote, "remote")?,
            remote,
            upstream,
            lab,
        };
        HOSTS.iter().try_for_each(|host| world.plug(host))?;
        Ok(world)
    }

    /// Gives a host its external interface, without an address.
    pub(super) fn plug(&self, host: &str) -> Result<()> {
        let netns = self.lab.netns(host);
        self.upstream.ip(&format!(
            "link add {host} up master br0 type veth peer name ext0 netns {netns}"
        ))?;
        sysctl(&netns, "ipv6/conf/ext0/accept_dad", "0")?;
        output(&netns, "ip link set ext0 up").map(drop)
    }

    /// Gives a host the external addresses and default routes that mode `host` needs.
    pub(super) fn route(&self, host: &str) -> Result<Dual> {
        let netns = self.lab.netns(host);
        let addresses = external(1 + host.trim_start_matches("fab").parse::<u8>()?);
        assign(&netns, "ext0", addresses)?;
        for hop in NEXT_HOP {
            output(&netns, &format!("ip route replace default via {hop}"))?;
        }
        Ok(addresses)
    }

    /// Whether one of a host's persistent maps contains an address.
    pub(super) fn map_has(&self, host: &str, map: &str, address: IpAddr) -> Result<bool> {
        let map = pins(&self.lab, host)?.join("state").join(map);
        let dump = run(Command::new("bpftool").args(["-j", "map", "dump", "pinned"]).arg(map))?;
        let octets = match address {
            IpAddr::V4(ipv4) => ipv4.octets().to_vec(),
            IpAddr::V6(ipv6) => ipv6.octets().to_vec(),
        };
        let bytes = Vec::from_iter(octets.iter().map(|octet| format!("\"{octet:#04x}\"")));
        Ok(String::from_utf8(dump.stdout)?.contains(&bytes.join(",")))
    }
}

fn wire(upstream: &Netns, remote: &Netns) -> Result<()> {
    for netns in [upstream, remote] {
        sysctl(&netns.name, "ipv6/conf/default/accept_dad", "0")?;
        unlimit_icmp(netns)?;
    }
    sysctl(&upstream.name, "ipv4/ip_forward", "1")?;
    sysctl(&upstream.name, "ipv6/conf/all/forwarding", "1")?;
    upstream.ip("link add br0 address 02:00:00:00:0e:01 up type bridge mcast_snooping 0")?;
    upstream.ip(&format!(
        "link add wan up type veth peer name eth0 netns {}",
        remote.name
    ))?;
    remote.ip("link set eth0 up")?;
    compute_checksums(upstream, "wan")?;
    assign(&upstream.name, "br0", NEXT_HOP)?;
    assign(&upstream.name, "wan", wan(1))?;
    assign(&remote.name, "eth0", REMOTE)?;
    assign(&remote.name, "eth0", NARROW)?;
    for family in 0..2 {
        remote.ip(&format!(
            "route add default via {} src {}",
            wan(1)[family],
            REMOTE[family]
        ))?;
        upstream.ip(&format!("route add {} dev wan mtu lock 1300", NARROW[family]))?;
    }
    Ok(())
}

pub(super) fn assign(netns: &str, interface: &str, [ipv4, ipv6]: Dual) -> Result<()> {
    output(netns, &format!("ip address replace {ipv4}/24 dev {interface}"))?;
    output(netns, &format!("ip address replace {ipv6}/64 dev {interface} nodad")).map(drop)
}

/// Turns checksum offload off. A receiver behind a veth verifies only checksums that were computed.
pub(super) fn compute_checksums(netns: &Netns, interface: &str) -> Result<()> {
    output(&netns.name, &format!("ethtool -K {interface} tx off rx off")).map(drop)
}

pub(super) fn unlimit_icmp(netns: &Netns) -> Result<()> {
    sysctl(&netns.name, "ipv4/icmp_ratemask", "0")?;
    sysctl(&netns.name, "ipv6/icmp/ratelimit", "0")
}

pub(super) const fn external(number: u8) -> Dual {
    dual([203, 0, 113], 0xe, number)
}

const fn wan(number: u8) -> Dual {
    dual([198, 51, 100], 0xf, number)
}

const fn dual([a, b, c]: [u8; 3], subnet: u16, number: u8) -> Dual {
    [
        IpAddr::V4(Ipv4Addr::new(a, b, c, number)),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, subnet, 0, 0, 0, 0, number as u16)),
    ]
}

/// Formats addresses as the items of a YAML list.
pub(super) fn items([ipv4, ipv6]: Dual) -> String {
    format!("{ipv4}, '{ipv6}'")
}
