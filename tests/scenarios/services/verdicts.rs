//! `trace` gives the verdict that real packets get, between every kind of source and destination.
//!
//! A feature that carries traffic adds its sources to `Machines::SOURCES` and its rows to `destinations`.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::netns::{inside, output};
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Nic, Object, object};
use fabric_tests::vm::Vm;
use serde_json::Value;

use super::overlaps::{TWINS, twin_gateway, twin_objects};
use super::site::{NICS, SERVICE, Site};
use super::world::{Dual, HOSTS, NARROW, NEXT_HOP, REMOTE, World, external, items};

const PORT: u16 = 7000;
const NODE_PORT: u16 = 30_070;
const INTERCEPTED_PORT: u16 = 7001;
/// How long a packet may take. A late one only repeats the round.
const PATIENCE: Duration = Duration::from_millis(700);
const HOST_PORTS: [Nic; 2] = [Nic::lan("host-1", 101), Nic::lan("host-3", 103)];
const DETACHED: Nic = Nic::lan("spare", 14);
/// The first host port lists it, but its host does not have it.
const ABSENT: Dual = underlay(77);
/// A further address of fab2, which the domain does not know.
const LOOPBACK: Dual = underlay(202);

pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("trace_agrees_with_real_packets", agree)]
}

/// An address and port that all sources try.
struct Destination {
    addresses: Dual,
    port: u16,
    /// Packets from outside to it do not concern the domain.
    is_foreign: bool,
}

/// A namespace with servers on [`PORT`].
struct Machine {
    /// Its endpoint, or a name that no endpoint has.
    name: &'static str,
    netns: String,
    udp: UdpSocket,
    tcp: TcpListener,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    source: &'static str,
    protocol: &'static str,
    to: SocketAddr,
}

struct Machines(Vec<Machine>);

impl Machines {
    const SOURCES: [&str; 6] = ["one", "two", "three", "twin-one", "host-1", "remote"];

    fn listen(all: impl IntoIterator<Item = (&'static str, String)>) -> Result<Self> {
        let machines = all.into_iter().map(|(name, netns)| {
            let (udp, tcp) = inside(&netns, || {
                Ok((UdpSocket::bind(("::", PORT))?, TcpListener::bind(("::", PORT))?))
            })?;
            tcp.set_nonblocking(true)?;
            Ok(Machine { name, netns, udp, tcp })
        });
        machines.collect::<Result<_>>().map(Self)
    }

    /// Sends each probe's index, and returns the machines that receive them.
    #[expect(clippy::disallowed_methods, reason = "probes are awaited in real time")]
    fn send(&self, probes: &[Probe]) -> Result<BTreeMap<usize, &'static str>> {
        thread::scope(|scope| {
            for (index, probe) in probes.iter().enumerate() {
                let source = self.0.iter().find(|it| it.name == probe.source);
                // A probe that cannot be sent does not arrive.
                scope.spawn(move || inside(&source.context("no such machine")?.netns, || probe.send(index)));
            }
        });
        let (mut received, deadline) = (BTreeMap::new(), Instant::now() + PATIENCE);
        for machine in &self.0 {
            let mut index = [0; size_of::<usize>()];
            let left = deadline.saturating_duration_since(Instant::now());
            machine.udp.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            while machine.udp.recv(&mut index).is_ok() {
                received.insert(usize::from_ne_bytes(index), machine.name);
            }
            while let Ok((mut stream, _)) = machine.tcp.accept() {
                stream.set_read_timeout(Some(PATIENCE))?;
                if stream.read_exact(&mut index).is_ok() {
                    received.insert(usize::from_ne_bytes(index), machine.name);
                }
            }
        }
        Ok(received)
    }
}

impl Probe {
    fn send(self, index: usize) -> Result<()> {
        if self.protocol == "tcp" {
            return Ok(TcpStream::connect_timeout(&self.to, PATIENCE)?.write_all(&index.to_ne_bytes())?);
        }
        UdpSocket::bind("[::]:0")?.send_to(&index.to_ne_bytes(), self.to)?;
        Ok(())
    }

    /// Describes how the trace differs from where the packet has arrived.
    fn mismatch(self, site: &Site<'_>, receiver: Option<&str>) -> Result<Option<String>> {
        let Self { source, protocol, to } = self;
        let source = match source {
            "remote" => REMOTE[usize::from(to.is_ipv6())].to_string(),
            name => name.to_owned(),
        };
        let query = format!(
            "source={source}&destination={}&protocol={protocol}/{}",
            to.ip(),
            to.port()
        );
        let path = format!("/v1/domains/{}/trace?{query}", site.tenant.domain);
        let trace: Value = serde_json::from_str(&api::get(&site.tenant.socket("fab2"), &path, DEADLINE)?)?;
        let steps = trace["paths"][0]["steps"].as_array().context("no path")?;
        let verdict = steps
            .last()
            .and_then(|it| it["message"].as_str())
            .context("no verdict")?;
        let named = verdict.strip_prefix("delivered to ").filter(|it| !it.contains(' '));
        let agrees = trace["allowed"] == receiver.is_some() && named.is_none_or(|it| Some(it) == receiver);
        Ok((!agrees).then(|| format!("{query} reaches {receiver:?}, but trace says: {verdict}")))
    }
}

fn agree(world: &World) -> Result<()> {
    prepare_hosts(world)?;
    let site = Site::start(world, "truth", "vxlan", &[])?;
    site.tenant.apply(&objects())?;
    let nics = NICS.into_iter().zip(HOSTS).chain([(TWINS[0], "fab1")]);
    let vms: Vec<_> = nics
        .map(|(nic, host)| Vm::start(site.tenant, nic, host))
        .collect::<Result<_>>()?;
    let hosts = ["host-1", "fab2", "host-3"]
        .into_iter()
        .zip(HOSTS.map(|it| world.lab.netns(it)));
    let outside = [("remote", &world.remote), ("upstream", &world.upstream)].map(|(name, it)| (name, it.name.clone()));
    let machines = Machines::listen(
        vms.iter()
            .map(|it| (it.nic.name, it.netns.name.clone()))
            .chain(hosts)
            .chain(outside),
    )?;

    let mut rows = destinations();
    compare(&site, &machines, &rows).context("without a gateway")?;
    for spec in ["mode: host", "mode: host, interface: eth0"] {
        site.tenant
            .apply(&[object("Gateway", "out", &format!("router: core, {spec}"))])?;
        compare(&site, &machines, &rows).context(spec)?;
    }

    let twin_floating = external(241);
    let mut edge = vec![site.gateway("mode: nat"), twin_gateway(external(240), twin_floating)];
    edge.push(balancer(&format!(
        "{}, {}",
        items(SERVICE.addresses()),
        items(site.public())
    )));
    edge.extend(twin_floating.map(|ip| {
        let name = if ip.is_ipv4() { "twin4" } else { "twin6" };
        object(
            "FloatingIP",
            name,
            &format!("gateway: second, address: '{ip}', endpoint: twin-one"),
        )
    }));
    site.tenant.apply(&edge)?;
    site.float(&vms[0])?;
    rows.extend([site.snat(), site.floating(), site.public(), twin_floating].map(|it| own(it, PORT)));
    rows.push(own(site.public(), PORT + 2));
    compare(&site, &machines, &rows).context("mode: nat")?;

    let prefixes = ["10.2.0.0/24", "fd02::/64"];
    let routed = format!(
        "mode: routed, routedPrefixes: {prefixes:?}, virtualAddresses: [{}]",
        items(site.transit())
    );
    site.tenant.apply(&[site.gateway(&routed)])?;
    for (prefix, hop) in prefixes.iter().zip(site.transit()) {
        world.upstream.ip(&format!("route add {prefix} via {hop}"))?;
    }
    compare(&site, &machines, &rows).context("mode: routed")
}

fn destinations() -> Vec<Destination> {
    let workloads = NICS
        .into_iter()
        .chain(HOST_PORTS)
        .chain([DETACHED, SERVICE, Nic::lan("unused", 50)]);
    let mut rows = Vec::from_iter(workloads.map(|it| own(it.addresses(), PORT)));
    rows.extend([SERVICE.router_addresses(), underlay(1), underlay(3)].map(|it| own(it, PORT)));
    rows.extend([underlay(1), underlay(3), HOST_PORTS[1].addresses()].map(|it| own(it, NODE_PORT)));
    rows.push(own(SERVICE.addresses(), PORT + 2));
    let foreign = [
        REMOTE,
        NARROW,
        NEXT_HOP,
        underlay(2),
        LOOPBACK,
        external(2),
        external(3),
        external(4),
    ];
    let foreign = foreign
        .map(|it| (it, PORT))
        .into_iter()
        .chain([(underlay(3), INTERCEPTED_PORT), (ABSENT, PORT)]);
    rows.extend(foreign.map(|(addresses, port)| Destination {
        addresses,
        port,
        is_foreign: true,
    }));
    rows
}

fn own(addresses: Dual, port: u16) -> Destination {
    Destination {
        addresses,
        port,
        is_foreign: false,
    }
}

fn compare(site: &Site<'_>, machines: &Machines, rows: &[Destination]) -> Result<()> {
    let kinds = tiered(
        &[("tcp", 0), ("udp", 1)][..],
        &[("tcp", 0), ("udp", 1), ("udp", 0), ("tcp", 1)],
    );
    let mut pending = Vec::new();
    for source in Machines::SOURCES {
        // These have no server unless the domain handles them.
        let needs_domain = |row: &Destination| row.port == INTERCEPTED_PORT || row.addresses == ABSENT;
        let is_tried = |row: &&Destination| match source {
            "remote" => !row.is_foreign,
            "host-1" | "twin-one" => !needs_domain(row),
            _ => true,
        };
        for (row, &(protocol, family)) in rows
            .iter()
            .filter(is_tried)
            .flat_map(|row| kinds.iter().map(move |it| (row, it)))
        {
            // fab3 would answer a routed source through its host port, which does not list this address.
            let protocol = if row.addresses == external(4) { "udp" } else { protocol };
            pending.push(Probe {
                source,
                protocol,
                to: (row.addresses[family], row.port).into(),
            });
        }
    }
    let (total, mut delivered) = (pending.len(), 0);
    let mut round = || {
        let (received, mut mismatches) = (machines.send(&pending)?, Vec::new());
        for (index, probe) in pending.iter().enumerate() {
            match probe.mismatch(site, received.get(&index).copied())? {
                Some(mismatch) => mismatches.push((*probe, mismatch)),
                None => delivered += usize::from(received.contains_key(&index)),
            }
        }
        let messages: Vec<_>;
        (pending, messages) = mismatches.into_iter().unzip();
        ensure!(
            messages.is_empty(),
            "{} of {total}:\n{}",
            messages.len(),
            messages.join("\n")
        );
        Ok(())
    };
    // On a busy machine, tracing all probes takes longer than the deadline. The retries trace only those that differ.
    round().or_else(|_| eventually("every trace agrees", round))?;
    ensure!(
        (total / 5..total * 4 / 5).contains(&delivered),
        "{delivered} of {total} probes arrive"
    );
    Ok(())
}

/// `three` accepts nothing, and `two` may not connect to the remote machine's first address.
fn objects() -> Vec<Object> {
    let mut objects = twin_objects();
    let [one, two, three] = NICS;
    let intercept = format!(
        "network: lan, intercept: [{}], ports: [{}], backends: {{addresses: [{}]}}",
        items(underlay(3)),
        ports(&format!("port: {INTERCEPTED_PORT}, targetPort: {PORT}")),
        items(one.addresses())
    );
    let closed = "appliesTo: {matchLabels: {app: closed}}, ingress: [{action: deny}]";
    let confined = format!(
        "appliesTo: {{matchLabels: {{app: confined}}}}, egress: [{{action: deny, to: {{cidrs: [{}]}}}}]",
        items(REMOTE)
    );
    let host_port = |nic: Nic, node: &str, addresses: String| {
        nic.endpoint(&format!(
            "allowedAddresses: [{addresses}], binding: {{node: {node}, host: true}}"
        ))
    };
    objects.extend([
        two.endpoint("labels: {app: confined}"),
        three.endpoint("labels: {app: closed}"),
        DETACHED.endpoint(""),
        host_port(
            HOST_PORTS[0],
            "fab1",
            format!("{}, {}", items(underlay(1)), items(ABSENT)),
        ),
        host_port(HOST_PORTS[1], "fab3", items(underlay(3))),
        balancer(&items(SERVICE.addresses())),
        object("LoadBalancer", "intercept", &intercept),
        object("SecurityPolicy", "closed", closed),
        object("SecurityPolicy", "confined", &confined),
    ]);
    objects
}

fn balancer(addresses: &str) -> Object {
    let (ports, backends) = (
        ports(&format!("port: {PORT}, nodePort: {NODE_PORT}")),
        items(NICS[1].addresses()),
    );
    let spec =
        format!("network: lan, addresses: [{addresses}], ports: [{ports}], backends: {{addresses: [{backends}]}}");
    object("LoadBalancer", "web", &spec)
}

fn ports(fields: &str) -> String {
    format!("{{protocol: tcp, {fields}}}, {{protocol: udp, {fields}}}")
}

/// Makes all of the hosts' addresses reachable from outside. fab2 has no route to [`NARROW`].
fn prepare_hosts(world: &World) -> Result<()> {
    for (number, host) in (1..).zip(HOSTS) {
        let (netns, hops) = (world.lab.netns(host), world.route(host)?);
        output(
            &netns,
            &format!("ip address replace {}/64 dev eth0 nodad", underlay(number)[1]),
        )?;
        output(&netns, "sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")?;
        for family in 0..2 {
            world
                .upstream
                .ip(&format!("route add {} via {}", underlay(number)[family], hops[family]))?;
            if host == "fab2" {
                output(&netns, &format!("ip address add {} dev eth0", LOOPBACK[family]))?;
                output(&netns, &format!("ip route add unreachable {}", NARROW[family]))?;
                world
                    .upstream
                    .ip(&format!("route add {} via {}", LOOPBACK[family], hops[family]))?;
            }
        }
    }
    Ok(())
}

const fn underlay(number: u8) -> Dual {
    [
        IpAddr::V4(Ipv4Addr::new(192, 0, 2, number)),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 9, 0, 0, 0, 0, number as u16)),
    ]
}
