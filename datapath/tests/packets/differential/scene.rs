//! Fixed domains and helpers for the scripted differential tests, in which each step has an expected outcome.

use std::collections::BTreeMap;

use overlay::model::Verdict;
use overlay::object::domain::{DefaultPolicy, Encapsulation};

use super::change::Changed;
use super::draft::{Draft, Fragment, Upper};
use super::flow::TestPacket;
use super::hosts::{B, C, D, HERE};
use super::plan::{Endpoint, Net, Plan, addresses};
use super::programs::Kernel;
use super::run::{Outcome, Simulation};
use super::tunnel::Tunnel;
use super::world::{Entrance, World};

pub(crate) const FIN: u8 = 1;
pub(crate) const SYN: u8 = 2;
pub(crate) const RST: u8 = 4;
pub(crate) const ACK: u8 = 16;

/// The endpoints of each domain. The first three are in the first network, the others in the second.
pub(crate) const WEB: usize = 0;
pub(crate) const API: usize = 1;
pub(crate) const FAR: usize = 2;
pub(crate) const APP: usize = 3;
pub(crate) const STORE: usize = 4;
/// On a host without a tunnel.
pub(crate) const LOST: usize = 5;

/// The tested combinations of inner IP version (true for IPv4) and encapsulation.
const VARIANTS: [(bool, Encapsulation); 4] = [
    (true, Encapsulation::Vxlan),
    (false, Encapsulation::Vxlan),
    (true, Encapsulation::Geneve),
    (false, Encapsulation::Geneve),
];

pub(super) fn plan(number: usize, encapsulation: Encapsulation) -> Plan {
    let places = [(0, HERE), (0, HERE), (0, B), (1, HERE), (1, C), (1, D)];
    let endpoint = |(number, (network, host)): (usize, (usize, u8))| Endpoint {
        network,
        number: number as u8,
        mac: 10 + number as u8,
        last: 10 + number as u8,
        host: Some(host),
        labels: [number].into(),
        routes_prefixes: false,
        shares: false,
        learned: Default::default(),
        moved: false,
    };
    let net = |network| Net {
        vni: 100 * (number as u32 + 1) + network,
        mtu: 1400,
        joined: true,
        flood: false,
    };
    Plan {
        number,
        encapsulation,
        default_policy: DefaultPolicy::Allow,
        networks: vec![net(0), net(1)],
        router: true,
        endpoints: places.into_iter().enumerate().map(endpoint).collect(),
        routes: vec![],
        policies: BTreeMap::new(),
        functions: false,
        removed: false,
    }
}

/// A running scripted test and the IP version of its packets.
pub(crate) struct Scene<'a> {
    pub(crate) play: Simulation<'a>,
    v4: bool,
}

/// Runs a script once for each IP version and encapsulation.
pub(crate) fn play(scene: impl Fn(&mut Scene<'_>)) {
    let mut kernel = Kernel::new(true);
    for (v4, encapsulation) in VARIANTS {
        let world = World::of((0..3).map(|number| plan(number, encapsulation)).collect());
        let mut at = Scene {
            play: Simulation::new(world, &mut kernel),
            v4,
        };
        scene(&mut at);
        at.play.end().unwrap();
    }
    kernel.release();
}

impl Scene<'_> {
    /// Whether its packets are IPv4.
    pub(crate) fn is_v4(&self) -> bool {
        self.v4
    }

    /// Builds a packet between two endpoints of a domain, with their current addresses and hosts.
    pub(crate) fn between(&self, domain: usize, from: usize, to: usize, upper: Upper) -> TestPacket {
        self.fragment(domain, from, to, upper, None)
    }

    pub(crate) fn fragment(
        &self,
        domain: usize,
        from: usize,
        to: usize,
        upper: Upper,
        fragment: Option<Fragment>,
    ) -> TestPacket {
        self.for_mac(domain, from, (to, to), upper, fragment)
    }

    /// Builds a packet to the IP address of `to` and the MAC address of `gets`, which is in the sender's network.
    pub(crate) fn misaddressed(&self, domain: usize, from: usize, to: usize, gets: usize, upper: Upper) -> TestPacket {
        self.for_mac(domain, from, (to, gets), upper, None)
    }

    fn for_mac(
        &self,
        domain: usize,
        from: usize,
        (to, gets): (usize, usize),
        upper: Upper,
        fragment: Option<Fragment>,
    ) -> TestPacket {
        let world = &self.play.world;
        let plan = &world.plans[domain];
        let [sender, to, receiver] = [from, to, gets].map(|number| &plan.endpoints[number]);
        let router = plan.router_mac();
        let is_here = sender.host == Some(HERE);
        let (from_mac, to_mac) = match (sender.network == receiver.network, is_here) {
            (true, _) => (sender.mac().octets(), receiver.mac().octets()),
            (false, true) => (sender.mac().octets(), router),
            (false, false) => (router, receiver.mac().octets()),
        };
        let address = |of: &Endpoint| addresses(of.network, of.last)[usize::from(!self.v4)];
        let frame = Draft {
            to: to_mac,
            from: from_mac,
            vlan: false,
            ether_type: None,
            source: address(sender),
            destination: address(to),
            hops: 64,
            class: 0,
            fragment,
            options: 0,
            extensions: vec![],
            upper,
            payload: 64,
            padding: 0,
        };
        let (entrance, packet) = if is_here {
            (Entrance::Port(domain, from), frame.bytes())
        } else {
            let (ours, theirs) = world.tunnel(sender.host.unwrap());
            let vni = plan.networks[receiver.network].vni;
            let tunnel = Tunnel::between(theirs, ours, plan.encapsulation, vni);
            (Entrance::Underlay, tunnel.encapsulate(&frame.bytes()))
        };
        TestPacket {
            entrance,
            packet,
            mutation: "",
            repeats: 0,
        }
    }

    /// Sends a packet and asserts its outcome: a verdict name or a drop reason. Returns whether it took the fast path.
    pub(crate) fn send(&mut self, sent: &TestPacket, expected: &str) -> bool {
        let Outcome { verdict, fast, .. } = self.play.send(sent).unwrap_or_else(|why| {
            let log = self.play.log.join("\n");
            panic!("{why}\n{log}")
        });
        let name = match &verdict {
            Verdict::Pass => "pass",
            Verdict::Deliver { .. } => "deliver",
            Verdict::Encapsulate { .. } => "encapsulate",
            Verdict::Flood { .. } => "flood",
            Verdict::Vlan { .. } => "vlan",
            Verdict::Reply(_) => "reply",
            Verdict::Drop { reason, .. } => reason.name(),
        };
        assert_eq!(name, expected, "{}", self.play.log.join("\n"));
        fast
    }

    /// Sends a packet twice and asserts that the second takes the fast path.
    pub(crate) fn warm(&mut self, sent: &TestPacket, expected: &str) {
        self.send(sent, expected);
        let fast = self.send(sent, expected);
        assert!(fast, "the flow was not cached:\n{}", self.play.log.join("\n"));
    }

    /// Opens a TCP connection and caches both directions. Returns an ACK from each end.
    pub(crate) fn connect(&mut self, domain: usize, from: usize, to: usize) -> [TestPacket; 2] {
        let there = |flags| tcp((40_000, 80), flags);
        let back = |flags| tcp((80, 40_000), flags);
        let syn = self.between(domain, from, to, there(SYN));
        let both = self.between(domain, to, from, back(SYN | ACK));
        let packets = [
            self.between(domain, from, to, there(ACK)),
            self.between(domain, to, from, back(ACK)),
        ];
        let ways = [self.expected_verdict(domain, to), self.expected_verdict(domain, from)];
        self.send(&syn, ways[0]);
        self.send(&both, ways[1]);
        for (packet, way) in packets.iter().zip(ways) {
            self.warm(packet, way);
        }
        packets
    }

    /// The expected verdict for a packet to an endpoint.
    pub(crate) fn expected_verdict(&self, domain: usize, to: usize) -> &'static str {
        match self.play.world.plans[domain].endpoints[to].host {
            Some(HERE) => "deliver",
            _ => "encapsulate",
        }
    }

    /// Changes the network configuration and reapplies the given domains.
    pub(crate) fn change(&mut self, what: &str, domains: &[usize], change: impl FnOnce(&mut World)) {
        self.change_and_release(what, domains, false, change);
    }

    /// Like `change`. With `release`, also releases the local IDs of removed objects.
    pub(crate) fn change_and_release(
        &mut self,
        what: &str,
        domains: &[usize],
        release: bool,
        change: impl FnOnce(&mut World),
    ) {
        let changed = Changed {
            what: what.to_owned(),
            domains: domains.to_vec(),
            release,
        };
        let done = self.play.change(|world| {
            change(world);
            world.compile(domains);
            changed
        });
        done.unwrap();
    }

    /// Builds an ICMP error from one endpoint to another, quoting a packet that the latter sent.
    pub(crate) fn error(&self, domain: usize, from: usize, to: usize, about: &TestPacket) -> TestPacket {
        let body = about.packet[14..].iter().copied().take(64).collect();
        let upper = Upper::Icmp {
            kind: if self.v4 { 3 } else { 1 },
            code: 1,
            rest: [0; 4],
            body,
        };
        self.between(domain, from, to, upper)
    }
}

pub(crate) fn tcp(ports: (u16, u16), flags: u8) -> Upper {
    Upper::Tcp { ports, flags }
}

pub(crate) fn udp(from: u16, to: u16) -> Upper {
    Upper::Udp { ports: (from, to) }
}
