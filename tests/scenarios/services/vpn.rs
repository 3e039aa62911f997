//! Mode `host` follows the host's routing rules, also into a VPN. fab3 has a WireGuard tunnel to the upstream router, so
//! the source that the remote machine sees tells which way a packet took.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::{command, output};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::masquerade::{masqueraded, shares_ports_with_the_kernel};
use super::site::Site;
use super::web::{PORT, query, udp};
use super::world::{Dual, NEXT_HOP, REMOTE, World, assign};

const INSIDE: Dual = vpn(3);

/// Where the packets to the remote machine must go.
#[derive(Debug, Clone, Copy)]
enum Way {
    Vpn,
    Uplink,
    Nowhere,
}

const WG_QUICK: &[&str] = &[
    "rule add priority 10 table main suppress_prefixlength 0",
    "rule add priority 11 not fwmark 51820 table 52",
];

/// Arguments of `ip`, for each family. `TO` is the remote machine, and `OWN` the host's address on the uplink. Table 52
/// has a default route through the VPN.
const CASES: &[(&[&str], Way)] = &[
    (&["route add TO dev VPN"], Way::Vpn),
    (&["rule add priority 5270 to TO table 52"], Way::Vpn),
    (WG_QUICK, Way::Vpn),
    (&["rule add priority 10 to TO prohibit"], Way::Nowhere),
    (&["rule add priority 10 ipproto udp dport 8000-8999 table 52"], Way::Vpn),
    (&["rule add priority 10 ipproto udp dport 8081 table 52"], Way::Uplink),
    (&["rule add priority 10 fwmark 7 table 52"], Way::Uplink),
    (
        &["route add blackhole TO table 53", "rule add priority 10 table 53"],
        Way::Nowhere,
    ),
    (
        &["route add throw TO table 52", "rule add priority 10 to TO table 52"],
        Way::Uplink,
    ),
    (
        &["rule add priority 11 to TO table 52", "rule add priority 10 goto 32766"],
        Way::Uplink,
    ),
    (
        &[
            "route add TO via HOP table 53",
            "route add TO dev VPN",
            "rule add priority 10 table 53",
        ],
        Way::Uplink,
    ),
    (&["xfrm policy add src OWN dst TO dir out tmpl proto esp"], Way::Nowhere),
];

pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("mode_host_follows_routing_rules_into_a_vpn", follow)]
}

fn follow(world: &World) -> Result<()> {
    let (site, uplink) = (masqueraded(world, "vpn")?, world.route("fab3")?);
    let tunnel = Tunnel::up(world, uplink[0])?;
    // IPv6 comes first, so a change that shows for IPv4 is complete.
    let ip = |line: &str| {
        [1, 0].into_iter().try_for_each(|family| {
            let words = [("TO", REMOTE), ("OWN", uplink), ("HOP", NEXT_HOP)];
            let line = words
                .iter()
                .fold(line.replace("VPN", &tunnel.device), |line, (word, addresses)| {
                    line.replace(word, &addresses[family].to_string())
                });
            output(&world.lab.netns("fab3"), &format!("ip {} {line}", ["-4", "-6"][family])).map(drop)
        })
    };
    let undo = |line: &str| ip(line.replace(" add ", " delete ").trim_end_matches(" tmpl proto esp"));
    ip("route add default dev VPN table 52")?;
    for (lines, way) in CASES {
        let older = udp(&site.vms[0].netns, (REMOTE[0], PORT))?;
        eventually("a flow on the uplink", || query(&older))?;
        lines.iter().try_for_each(|line| ip(line))?;
        let mut outcome = expect(&site, *way, uplink);
        if *lines == WG_QUICK {
            let path = site.outbound(&site.vms[0], INSIDE);
            outcome = outcome.and_then(|()| moves_into_the_vpn(&site, &older));
            outcome = outcome.and_then(|()| path.check_connectivity());
            outcome = outcome.and_then(|()| shares_ports_with_the_kernel(&site, 3));
        }
        lines.iter().rev().try_for_each(|line| undo(line))?;
        outcome.with_context(|| format!("{lines:?}"))?;
        expect(&site, Way::Uplink, uplink)?;
    }
    // Only IPv4 repeats a successful lookup with the source address that it has chosen.
    ip("rule add priority 10 from OWN to TO table 52")?;
    let outcome = eventually("a rule for the source applies to IPv4 alone", || {
        let traces = REMOTE.map(|to| site.ctl("fab3", &format!("trace one {to} udp/{PORT}")));
        let exits = traces.map(|trace| trace.is_ok_and(|it| it.contains(&tunnel.device)));
        ensure!(exits == [true, false], "into the VPN: {exits:?}");
        Ok(())
    });
    undo("rule add priority 10 from OWN to TO table 52")?;
    outcome
}

/// As under Linux's masquerading, a flow loses the packet that finds its translation outdated, and then gets a new one.
fn moves_into_the_vpn(site: &Site<'_>, flow: &UdpSocket) -> Result<()> {
    let dropped = || site.tenant.dropped("fab3", site.vms[0].nic, "stale_connection");
    let before = dropped()?;
    eventually("the flow moves", || contains(&query(flow)?, &[&INSIDE[0].to_string()]))?;
    let lost = dropped()? - before;
    ensure!(lost == 1, "the flow lost {lost} packets");
    Ok(())
}

/// Waits until `trace` names the way. New UDP flows must take it from then on.
fn expect(site: &Site<'_>, way: Way, uplink: Dual) -> Result<()> {
    for (family, to) in REMOTE.into_iter().enumerate() {
        let ask = || query(&udp(&site.vms[0].netns, (to, PORT))?);
        let source = match way {
            Way::Vpn => Some(INSIDE[family]),
            Way::Uplink => Some(uplink[family]),
            Way::Nowhere => None,
        };
        eventually(format!("{way:?} to {to}"), || {
            let trace = site.ctl("fab3", &format!("trace one {to} udp/{PORT}"));
            match source {
                Some(source) => contains(&trace?, &[&format!("to {source}")]),
                None => trace.err().map(drop).context("trace allows it"),
            }?;
            let reply = ask().ok();
            ensure!(
                reply == source.map(|it| format!("remote {it}")),
                "the reply is {reply:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// The two ends of the tunnel. A device ends with its process.
struct Tunnel {
    /// That of fab3.
    device: String,
    processes: Vec<Child>,
}

impl Tunnel {
    /// The keys are the examples of RFC 7748 section 6.1.
    fn up(world: &World, host_address: IpAddr) -> Result<Self> {
        const PRIVATE: [&str; 2] = [
            "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo=",
            "XasIfmJKikt54X+Lg4AO5m87sSkmGLb9HC+LJ/+I4Os=",
        ];
        const PUBLIC: [&str; 2] = [
            "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=",
            "3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08=",
        ];
        let device = |end| format!("vpn{}-{end}", std::process::id());
        let mut tunnel = Self {
            device: device(0),
            processes: Vec::new(),
        };
        let ends = [
            (world.lab.netns("fab3"), INSIDE, NEXT_HOP[0]),
            (world.upstream.name.clone(), vpn(1), host_address),
        ];
        for (end, (netns, addresses, peer)) in ends.into_iter().enumerate() {
            let (device, key) = (device(end), tempfile::NamedTempFile::new()?);
            std::fs::write(&key, PRIVATE[end])?;
            let mut process = command(&netns, "setpriv");
            process.args(["--pdeathsig", "TERM", "wireguard-go", "-f", &device]);
            tunnel
                .processes
                .push(process.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
            let configure = format!(
                "wg set {device} listen-port 51820 fwmark 51820 private-key {} peer {} endpoint {peer}:51820 allowed-ips 0.0.0.0/0,::/0",
                key.path().display(),
                PUBLIC[1 - end]
            );
            eventually("wireguard-go starts", || output(&netns, &configure))?;
            output(&netns, &format!("ip link set {device} up"))?;
            assign(&netns, &device, addresses)?;
        }
        Ok(tunnel)
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // With SIGTERM it removes its control socket.
            let _ = kill(Pid::from_raw(process.id().cast_signed()), Signal::SIGTERM);
            let _ = process.wait();
        }
    }
}

const fn vpn(number: u8) -> Dual {
    [
        IpAddr::V4(Ipv4Addr::new(172, 16, 0, number)),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xaa, 0, 0, 0, 0, number as u16)),
    ]
}
