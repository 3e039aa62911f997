//! The host port, and node ports. fab1 and fab2 have one; fab3 is a client on the underlay.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{command, inside, output, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Object, Tenant, back, lan, object, router};
use fabric_tests::vm::Vm;

use super::{CLIENT, FAR};

const PORTS: [Nic; 2] = [Nic::lan("host-1", 101), Nic::lan("host-2", 102)];
const VIP: Nic = Nic::back("web", 200);
const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
const PORT: u16 = 8080;
const TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("hosts_and_workloads_reach_each_other", reach),
        step("a_node_port_leads_to_workloads_and_to_hosts", node_ports),
        step(
            "a_silent_client_of_a_node_port_is_reset_with_its_backend",
            silent_clients,
        ),
        step(
            "a_remote_client_of_a_node_port_is_reset_with_its_backend",
            remote_clients,
        ),
        step("a_node_port_loses_no_reply_while_routes_change", route_changes),
        step("a_node_port_sends_no_redirects", no_redirects),
        step("a_udp_flow_follows_changes_of_its_node_port", udp_flow),
        step("only_the_hosts_own_connections_have_the_ports_address", foreign_rules),
        step("a_host_port_connects_nothing_but_its_host", isolation),
        step("a_host_port_survives_a_firewall_reload_and_leaves_nothing", lifetime),
    ]
}

/// Two host ports, and a VM on fab2 in the other network.
struct Site<'a> {
    tenant: Tenant<'a>,
    vm: Vm<'a>,
}

impl<'a> Site<'a> {
    fn create(lab: &'a Lab, domain: &'a str) -> Result<Self> {
        for (index, host) in HOSTS.into_iter().enumerate() {
            let netns = lab.netns(host);
            output(
                &netns,
                &format!("ip address replace {}/64 dev eth0 nodad", own(index)[1]),
            )?;
            output(&netns, "sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")?;
        }
        let objects = [lan(""), back(), router(""), FAR.endpoint(""), host_port(0, "")];
        let tenant = Tenant::create(lab, domain, "allow", &objects)?;
        tenant.ctl("fab1", &format!("endpoint attach {domain}/host-1 --host"))?;
        tenant.apply(&[host_port(1, "binding: {node: fab2, host: true}")])?;
        let site = Self {
            tenant,
            vm: Vm::start(tenant, FAR, "fab2")?,
        };
        for router in FAR.router_addresses() {
            site.vm.netns.ip(&format!("route replace default via {router}"))?;
        }
        site.connects("fab2", FAR.addresses(), PORT, "vm", PORTS[1].addresses())?;
        Ok(site)
    }

    fn netns(&self, name: &str) -> String {
        match name {
            "vm" => self.vm.netns.name.clone(),
            host => self.tenant.lab.netns(host),
        }
    }

    /// Returns the client's own port, and its address and port as the server sees them.
    fn connect(&self, client: &str, to: SocketAddr, server: &str) -> Result<(u16, SocketAddr)> {
        let listener = inside(&self.netns(server), || Ok(TcpListener::bind(("::", PORT))?))?;
        let stream = inside(&self.netns(client), || Ok(TcpStream::connect_timeout(&to, TIMEOUT)?))?;
        listener.set_nonblocking(true)?;
        let seen = eventually("the server accepts", || Ok(listener.accept()?.1))?;
        Ok((stream.local_addr()?.port(), seen))
    }

    fn connects(&self, client: &str, to: [IpAddr; 2], port: u16, server: &str, seen: [IpAddr; 2]) -> Result<()> {
        to.into_iter().zip(seen).try_for_each(|(to, seen)| {
            let what = format!("{client} reaches {server} at {to} port {port}");
            let (_, source) = eventually(&what, || self.connect(client, (to, port).into(), server))?;
            let source = source.ip().to_canonical();
            ensure!(source == seen, "{what} from {source}, not from {seen}");
            Ok(())
        })
    }

    fn balance(&self, backends: [IpAddr; 2]) -> Result<()> {
        self.balance_at(VIP, backends)
    }

    fn balance_at(&self, frontend: Nic, backends: [IpAddr; 2]) -> Result<()> {
        let ([ipv4, ipv6], [backend4, backend6]) = (frontend.addresses(), backends);
        let spec = format!(
            "addresses: [{ipv4}, '{ipv6}'], ports: [{{port: 80, targetPort: {PORT}, nodePort: 30080}}],
             backends: {{addresses: [{backend4}, '{backend6}']}}"
        );
        self.tenant.apply(&[object("LoadBalancer", "web", &spec)])
    }

    fn remove(self) -> Result<()> {
        self.tenant.apply(&[host_port(1, "")])?;
        self.tenant
            .ctl("fab1", &format!("endpoint detach {}/host-1", self.tenant.domain))?;
        HOSTS.into_iter().try_for_each(|host| {
            eventually(format!("nothing of the host port is left on {host}"), || {
                for command in ["ip link", "ip rule", "ip -6 rule", "nft list tables"] {
                    let shown = output(&self.netns(host), command)?;
                    let traces = ["fabhost", "lookup 79", "inet fabric"];
                    ensure!(!traces.iter().any(|it| shown.contains(it)), "{shown}");
                }
                Ok(())
            })
        })
    }
}

/// A host's addresses on the underlay.
fn own(index: usize) -> [IpAddr; 2] {
    let number = index as u8 + 1;
    [
        [192, 0, 2, number].into(),
        [0x2001, 0xdb8, 9, 0, 0, 0, 0, number.into()].into(),
    ]
}

fn host_port(index: usize, extra: &str) -> Object {
    let [ipv4, ipv6] = own(index);
    PORTS[index].endpoint(&format!("allowedAddresses: [{ipv4}, '{ipv6}'], {extra}"))
}

fn reach(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "reach")?;
    site.connects("fab1", FAR.addresses(), PORT, "vm", PORTS[0].addresses())?;
    for (index, host) in HOSTS.into_iter().enumerate().take(2) {
        site.connects("vm", PORTS[index].addresses(), PORT, host, FAR.addresses())?;
        site.connects("vm", own(index), PORT, host, FAR.addresses())?;
    }
    // Hosts still reach each other over the underlay.
    site.connects("fab1", own(1), PORT, "fab2", own(0))?;
    site.remove()
}

fn node_ports(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "node-ports")?;
    site.balance(FAR.addresses())?;
    site.connects("fab1", VIP.addresses(), 80, "vm", PORTS[0].addresses())?;
    for node in own(0) {
        // A backend in TIME-WAIT accepts a reused port only from the client that had it.
        let (port, seen) = eventually("the node port opens", || {
            site.connect("fab3", (node, 30080).into(), "vm")
        })?;
        ensure!(seen.port() == port, "the client's port {port} became {seen}");
    }
    for client in HOSTS.into_iter().chain(["vm"]) {
        site.connects(client, own(0), 30080, "vm", own(0))?;
    }
    site.balance(own(1))?;
    site.connects("vm", VIP.addresses(), 80, "fab2", FAR.addresses())?;
    site.connects("fab3", own(0), 30080, "fab2", own(0))?;
    site.connects("fab3", own(1), 30080, "fab2", VIP.addresses())?;
    site.connects("fab2", VIP.addresses(), 80, "fab2", VIP.addresses())?;
    let other = "addresses: [10.2.0.201], ports: [{port: 80, nodePort: 30080}], backends: {selector: {}}";
    let refusal = site.tenant.apply(&[object("LoadBalancer", "x", other)]);
    contains(&format!("{refusal:?}"), &["node port 30080 belongs to"])?;
    site.remove()
}

/// A reply that missed the host port would go to the gateway. That drops it if the client is a node, and otherwise resets its sender.
fn route_changes(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "routes")?;
    let local = format!(
        "addresses: [{}], ports: [{{port: 80, targetPort: {PORT}, nodePort: 30080}}], nodes: {{local: true}},
         backends: {{addresses: [{}]}}",
        VIP.addresses()[0],
        FAR.addresses()[0]
    );
    site.tenant.apply(&[
        host_port(1, "binding: {node: fab2, host: true, transparent: true}"),
        object("Gateway", "out", "router: core, mode: host"),
        object("LoadBalancer", "web", &local),
    ])?;
    let (node, client) = (SocketAddr::from((own(1)[0], 30080)), own(2)[0]);
    eventually("the backend sees the client's address", || {
        ensure!(site.connect("fab3", node, "vm")?.1.ip().to_canonical() == client);
        Ok(())
    })?;
    let listener = inside(&site.netns("vm"), || Ok(TcpListener::bind(("::", PORT))?))?;
    let mut client = inside(&site.netns("fab3"), || Ok(TcpStream::connect(node)?))?;
    let (mut server, _) = listener.accept()?;
    client.set_read_timeout(Some(DEADLINE))?;
    server.set_nodelay(true)?;
    let route = |n| {
        router(&format!(
            "routes: [{{prefix: 172.16.{n}.0/24, via: [{}]}}]",
            FAR.addresses()[0]
        ))
    };
    let survived = thread::scope(|scope| {
        let changes = scope.spawn(|| (0..20).try_for_each(|n| site.tenant.apply(&[route(n)])));
        while !changes.is_finished() {
            server.write_all(b"?")?;
            client.read_exact(&mut [0])?;
        }
        changes.join().expect("no panic")
    });
    let drops = String::from_utf8(site.tenant.ctl("fab2", "drops")?)?;
    site.remove()?;
    survived.and(lacks(&drops, &["gateway_destination"]))
}

/// The kernel redirects only between its neighbours, so the client and the frontend are in the host port's network.
fn no_redirects(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "redirects")?;
    site.balance_at(Nic::lan("web", 200), FAR.addresses())?;
    site.tenant.apply(&[CLIENT.endpoint("")])?;
    let client = Vm::start(site.tenant, CLIENT, "fab2")?;
    let _listener = inside(&site.netns("vm"), || Ok(TcpListener::bind(("::", PORT))?))?;
    for node in PORTS[0].addresses() {
        let connect = || Ok(TcpStream::connect_timeout(&(node, 30080).into(), TIMEOUT)?);
        eventually("the node port opens", || inside(&client.netns.name, connect))?;
    }
    let counters = [
        output(&site.netns("fab1"), "nstat -as Icmp6OutRedirects")?,
        output(&client.netns.name, "nstat -as IcmpInRedirects")?,
    ];
    site.remove()?;
    lacks(&counters.concat(), &["Redirects"])
}

/// The resets must pass the host's conntrack, which checks sequence numbers.
fn silent_clients(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "silent")?;
    site.balance(FAR.addresses())?;
    site.connects("fab3", own(0), 30080, "vm", own(0))?;
    let listener = inside(&site.netns("vm"), || Ok(TcpListener::bind(("::", PORT))?))?;
    let mut clients = Vec::new();
    for (client, node) in ["fab3", "fab1"]
        .into_iter()
        .flat_map(|client| own(0).map(|node| (client, node)))
    {
        let stream = inside(&site.netns(client), || Ok(TcpStream::connect((node, 30080))?))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        clients.push((stream, listener.accept()?));
    }
    site.vm.unplug("fab2")?;
    site.vm.endpoint("fab2", "detach")?;
    for (client, _) in &mut clients {
        let outcome = client.read(&mut [0]).map_err(|error| error.kind());
        ensure!(outcome == Err(ErrorKind::ConnectionReset), "{client:?}: {outcome:?}");
    }
    site.remove()
}

/// The host forwards segments that have left a tunnel, and the kernel refuses to resize those in the usual way.
fn remote_clients(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "remote")?;
    site.balance(FAR.addresses())?;
    site.tenant.apply(&[CLIENT.endpoint("")])?;
    let client = Vm::start(site.tenant, CLIENT, "fab3")?;
    // The client verifies checksums.
    output(&client.hypervisor.name, "ethtool -K guest tx off rx off")?;
    site.connects("fab3", own(0), 30080, "vm", own(0))?;
    let listener = inside(&site.netns("vm"), || Ok(TcpListener::bind(("::", PORT))?))?;
    let mut streams = Vec::new();
    for node in PORTS[0].addresses() {
        for bytes in [0, 1, 1000, 10_000] {
            let stream = inside(&client.netns.name, || Ok(TcpStream::connect((node, 30080))?))?;
            stream.set_read_timeout(Some(DEADLINE))?;
            streams.push((stream, bytes, listener.accept()?));
        }
    }
    site.vm.unplug("fab2")?;
    site.vm.endpoint("fab2", "detach")?;
    for (stream, bytes, _) in &mut streams {
        stream.write_all(&vec![7; *bytes])?;
    }
    for (stream, bytes, _) in &mut streams {
        let outcome = stream.read(&mut [0]).map_err(|error| error.kind());
        ensure!(
            outcome == Err(ErrorKind::ConnectionReset),
            "{stream:?} after {bytes} bytes: {outcome:?}"
        );
    }
    lacks(&output(&client.netns.name, "nstat -as TcpInCsumErrors")?, &["Csum"])?;
    site.remove()
}

/// The clients keep their source ports, and begin before the node port exists.
fn udp_flow(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "udp-flow")?;
    let bind = |name, port| inside(&site.netns(name), || Ok(UdpSocket::bind(("::", port))?));
    let clients = [bind("fab3", 0)?, bind("fab1", 0)?];
    let ([ipv4, ipv6], [backend4, backend6]) = (VIP.addresses(), FAR.addresses());
    for port in [53, 54] {
        let server = bind("vm", port)?;
        let flows = || clients.iter().flat_map(|client| own(0).map(|node| (client, node)));
        flows().try_for_each(|(client, node)| client.send_to(b"early", (node, 30053)).map(drop))?;
        let spec = format!(
            "addresses: [{ipv4}, '{ipv6}'], ports: [{{protocol: udp, port: {port}, nodePort: 30053}}],
             backends: {{addresses: [{backend4}, '{backend6}']}}"
        );
        site.tenant.apply(&[object("LoadBalancer", "dns", &spec)])?;
        for (client, node) in flows() {
            [client, &server]
                .iter()
                .try_for_each(|it| it.set_read_timeout(Some(TIMEOUT)))?;
            eventually(format!("{node} leads to port {port}"), || {
                client.send_to(b"?", (node, 30053))?;
                server.send_to(b"!", server.recv_from(&mut [0; 8])?.1)?;
                let from = client.recv_from(&mut [0; 8])?.1;
                ensure!((from.ip().to_canonical(), from.port()) == (node, 30053), "{from}");
                Ok(())
            })?;
        }
    }
    site.remove()
}

/// Another program publishes the VM on a port of fab1, and masquerades its clients as `portmap` does.
fn foreign_rules(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "published")?;
    let (host, [ipv4, ipv6]) = (site.netns("fab1"), FAR.addresses());
    let nft = |script: &str| run(command(&host, "nft").arg(script));
    let publish = |priority: i32| {
        nft(&format!(
            "table inet other; delete table inet other; table inet other {{
                chain publish {{ tcp dport 8126 dnat ip to {ipv4}:{PORT}; tcp dport 8126 dnat ip6 to [{ipv6}]:{PORT}; }}
                chain inbound {{ type nat hook prerouting priority -100; jump publish; }}
                chain local {{ type nat hook output priority -100; jump publish; }}
                chain source {{ type nat hook postrouting priority {priority}; ct status dnat masquerade; }}
            }}"
        ))
    };
    for priority in [100, 99, -150] {
        publish(priority)?;
        site.connects("fab3", own(0), 8126, "vm", own(0))?;
        site.connects("vm", own(0), 8126, "vm", own(0))?;
        site.connects("fab1", own(0), 8126, "vm", PORTS[0].addresses())?;
    }
    // Of chains with equal priorities, the latest comes first.
    publish(-199)?;
    for (client, addresses) in [("fab3", own(0)), ("vm", PORTS[0].addresses())] {
        for address in addresses {
            let outcome = site.connect(client, (address, 8126).into(), "vm");
            ensure!(outcome.is_err(), "{client} connects through {address}: {outcome:?}");
        }
    }
    nft("delete table inet other")?;
    site.remove()
}

fn isolation(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "isolated")?;
    let is_blocked = |client, to: IpAddr, server| {
        ensure!(
            site.connect(client, (to, PORT).into(), server).is_err(),
            "{client} reaches {to}"
        );
        Ok(())
    };
    // An editor may route the underlay through the host port.
    let endpoint = format!("allowedAddresses: [192.0.2.0/24, {}]", own(0)[0]);
    let routes = router("routes: [{prefix: 192.0.2.0/25, via: [10.1.0.101]}]");
    site.tenant.apply(&[routes, PORTS[0].endpoint(&endpoint)])?;
    let client = site.netns("fab3");
    output(&client, "ip route add 10.2.0.0/24 via 192.0.2.1")?;
    is_blocked("vm", own(2)[0], "fab3")?;
    is_blocked("fab3", FAR.addresses()[0], "vm")?;
    output(&client, "ip route delete 10.2.0.0/24")?;
    let routes = output(&site.netns("fab1"), "ip route show dev fabhost")?;
    ensure!(
        routes.contains("10.2.0.0/24") && !routes.contains("192.0.2."),
        "{routes}"
    );
    inside(&site.vm.netns.name, || {
        Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(&[0; 64], (own(0)[0], 4789))?)
    })?;
    eventually("the host has counted the drops", || {
        let rules = output(&site.netns("fab1"), "nft list table inet fabric")?;
        let counted = rules
            .lines()
            .filter(|it| it.contains(" the domain") && !it.contains("packets 0 "));
        ensure!(counted.count() == 3, "{rules}");
        Ok(())
    })?;

    // Another domain's gateway follows the host's routes, but not into this domain.
    let (guest, gateway) = (
        Nic::lan("guest", 11),
        object("Gateway", "out", "router: core, mode: host"),
    );
    let core = object("Router", "core", "networks: [lan]");
    let spare = Nic::lan("spare", 12).endpoint("");
    let other = Tenant::create(
        lab,
        "other",
        "allow",
        &[lan(""), core, gateway, guest.endpoint(""), spare],
    )?;
    let vm = Vm::start(other, guest, "fab1")?;
    vm.netns.ip("route replace default via 10.1.0.1")?;
    eventually("the gateway refuses the route", || {
        let _ = inside(&vm.netns.name, || {
            Ok(TcpStream::connect_timeout(&(FAR.addresses()[0], PORT).into(), TIMEOUT)?)
        });
        ensure!(other.dropped("fab1", guest, "no_route")? + other.dropped("fab1", guest, "unroutable")? > 0);
        Ok(())
    })?;
    let refusal = other.ctl("fab1", "endpoint attach other/spare --host");
    contains(&format!("{refusal:?}"), &["only one host port", "isolated/host-1"])?;
    let clash = "network: underlay, addresses: [192.0.2.77]";
    other.apply(&[
        object("Network", "underlay", "subnets: [192.0.2.0/24]"),
        object("Endpoint", "clash", clash),
    ])?;
    let refusal = other.ctl("fab3", "endpoint attach other/clash --host");
    contains(&format!("{refusal:?}"), &["overlaps 192.0.2.0/24"])?;
    site.remove()
}

fn lifetime(lab: &Lab) -> Result<()> {
    let site = Site::create(lab, "lasting")?;
    site.balance(FAR.addresses())?;
    let works = || site.connects("fab3", own(0), 30080, "vm", own(0));
    for damage in ["nft flush ruleset", "ip link delete fabhost"] {
        works()?;
        output(&site.netns("fab1"), damage)?;
    }
    works()?;
    lab.sh(&["kill", "fab1"])?;
    let without_daemon = works();
    lab.sh(&["start", "fab1"])?;
    without_daemon.and_then(|()| works())?;
    site.remove()
}
