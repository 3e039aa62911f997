//! Generates a random flow: packets in both directions, some repeated and some mutated, interleaved with ICMP errors
//! about them.

use std::net::IpAddr;

use ipnet::IpNet;

use super::draft::{Draft, Fragment, Upper};
use super::hosts::{D, HERE, STRANGER};
use super::plan::{addresses, routed_prefixes};
use super::rng::Rng;
use super::routes::OUTSIDE;
use super::rules::PORTS;
use super::tunnel::Tunnel;
use super::world::{End, Entrance, World};
use super::{neighbours, odd};

/// A packet to inject.
#[derive(Debug, Clone)]
pub(crate) struct TestPacket {
    pub(crate) entrance: Entrance,
    pub(crate) packet: Vec<u8>,
    /// A description of the mutation, or an empty string.
    pub(crate) mutation: &'static str,
    /// How often to repeat the packet while it is forwarded, since most packets of a real flow are alike.
    pub(crate) repeats: usize,
}

/// A flow's endpoints and protocol.
struct Flow<'a> {
    world: &'a World,
    domain: usize,
    /// The initiator, and the responder.
    ends: [End; 2],
    protocol: FlowProtocol,
    number: u16,
}

#[derive(Debug, Clone, Copy)]
enum FlowProtocol {
    Tcp(u16, u16),
    Udp(u16, u16),
    Sctp(u16, u16),
    Echo(u8),
    /// An ICMP message of this type.
    Icmp(u8),
    Number(u8),
    Fragments(u16, u16),
}

const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;

/// Generates all packets of a random flow, and sometimes of similar ones, which meet its megaflow cache entries.
pub(crate) fn random(rng: &mut Rng, world: &World) -> Vec<TestPacket> {
    let mut flow = Flow::random(rng, world);
    let mut sent = packets(rng, &flow);
    while let FlowProtocol::Tcp(source, destination) | FlowProtocol::Udp(source, destination) = &mut flow.protocol
        && rng.percent(40)
    {
        *if source > destination {
            &mut *source
        } else {
            &mut *destination
        } = rng.between(1024, 65_535) as u16;
        if rng.percent(30) {
            std::mem::swap(source, destination);
            flow.ends.reverse();
        }
        sent.extend(packets(rng, &flow));
    }
    sent
}

fn packets(rng: &mut Rng, flow: &Flow<'_>) -> Vec<TestPacket> {
    let (world, mut sent) = (flow.world, Vec::new());
    for _ in 0..rng.below(4) {
        sent.extend(flow.neighbour(rng));
    }
    for _ in 0..rng.below(3) {
        sent.extend(flow.bum_frame(rng));
    }
    for (reply, flags) in flow.script(rng) {
        let draft = flow.draft(rng, reply, flags);
        let again = if flags == ACK && flow.is_steady() {
            rng.between(9, 24)
        } else {
            rng.below(2)
        };
        sent.extend(
            flow.send(rng, reply, &draft, "")
                .map(|sent| TestPacket { repeats: again, ..sent }),
        );
        for _ in 0..rng.below(3) {
            let mut draft = draft.clone();
            let router = world.plans[flow.domain].router_mac();
            let odd = odd::field(rng, &mut draft, &flow.ends.map(|end| end.address), router);
            sent.extend(flow.send_mutated(rng, reply, &draft, odd));
        }
        for _ in 0..rng.between(4, 12) / 3 {
            sent.extend(flow.send_with_mutated_tunnel(rng, reply, &draft));
        }
        if rng.percent(8) {
            let reporter = flow.with_random_sender(rng, !reply);
            let error = reporter.error(rng, reply, &draft);
            sent.extend(reporter.send(rng, !reply, &error, "an ICMP error"));
        }
    }
    sent
}

impl<'a> Flow<'a> {
    fn random(rng: &mut Rng, world: &'a World) -> Self {
        let domain = rng.below(world.plans.len());
        let v4 = rng.percent(50);
        let here = local(rng, world, domain, v4);
        let there = remote(rng, world, domain, v4, here);
        let (one, other) = (*rng.pick(&PORTS), *rng.pick(&PORTS));
        let spoken = match rng.below(14) {
            0..5 => FlowProtocol::Tcp(one, other),
            5..8 => FlowProtocol::Udp(one, other),
            8 => FlowProtocol::Sctp(one, other),
            9 | 10 => FlowProtocol::Echo(rng.below(3) as u8),
            11 => FlowProtocol::Icmp(*rng.pick(if v4 { &[13, 5, 4] } else { &[130, 137, 133] })),
            12 => FlowProtocol::Number(*rng.pick(&[47, 50, 58, 1, 59])),
            _ => FlowProtocol::Fragments(one, other),
        };
        Self {
            world,
            domain,
            ends: if rng.percent(60) { [here, there] } else { [there, here] },
            protocol: spoken,
            number: rng.next_u64() as u16,
        }
    }

    /// The flow's packet sequence: whether each is a reply, and its TCP flags or fragment index.
    fn script(&self, rng: &mut Rng) -> Vec<(bool, u8)> {
        let mut script = match self.protocol {
            FlowProtocol::Tcp(..) if rng.percent(85) => vec![(false, SYN), (true, SYN | ACK), (false, ACK)],
            FlowProtocol::Fragments(..) => vec![(false, 0), (false, 1), (false, 2), (true, 0), (true, 1)],
            FlowProtocol::Udp(..) | FlowProtocol::Echo(_) if rng.percent(85) => vec![(false, ACK), (true, ACK)],
            _ => vec![],
        };
        for _ in 0..rng.between(2, 8) {
            let flags = match (self.protocol, rng.below(20)) {
                (FlowProtocol::Fragments(..), place) => (place % 3) as u8,
                (_, 0) => RST,
                (_, 1) => FIN | ACK,
                (_, 2) => SYN,
                _ => ACK,
            };
            script.push((rng.percent(50), flags));
        }
        script
    }

    fn draft(&self, rng: &mut Rng, reply: bool, flags: u8) -> Draft {
        let [from, to] = if reply { [self.ends[1], self.ends[0]] } else { self.ends };
        let (mac, next) = self.macs(from, to);
        let orient = |(a, b): (u16, u16)| if reply { (b, a) } else { (a, b) };
        let v4 = from.address.is_ipv4();
        let icmp = |kind, rest| Upper::Icmp {
            kind,
            code: 0,
            rest,
            body: vec![0; 8],
        };
        let upper = match self.protocol {
            FlowProtocol::Tcp(a, b) => Upper::Tcp {
                ports: orient((a, b)),
                flags,
            },
            FlowProtocol::Udp(a, b) | FlowProtocol::Fragments(a, b) => Upper::Udp { ports: orient((a, b)) },
            FlowProtocol::Sctp(a, b) => Upper::Sctp { ports: orient((a, b)) },
            FlowProtocol::Echo(number) => {
                let kind = [[8, 0], [128, 129]][usize::from(!v4)][usize::from(reply)];
                icmp(kind, [0, number, 0, 1])
            }
            FlowProtocol::Icmp(kind) => icmp(kind, [0; 4]),
            FlowProtocol::Number(number) => Upper::Other(number, vec![0x66; 12]),
        };
        let fragment = matches!(self.protocol, FlowProtocol::Fragments(..)).then_some(Fragment {
            number: self.number,
            offset: u16::from(flags) * 2,
            more: flags < 2,
            options: self.number % 2 == 1,
        });
        Draft {
            to: next,
            from: mac,
            vlan: false,
            ether_type: None,
            source: from.address,
            destination: to.address,
            hops: 64,
            class: *rng.pick(&[0, 0, 1, 2, 3, 0xb8]),
            fragment,
            options: 0,
            extensions: vec![],
            upper,
            payload: *rng.pick(&[0, 1, 8, 100, 600]),
            padding: *rng.pick(&[0, 0, 0, 6]),
        }
    }

    /// The source and destination MAC address of a frame between two ends, as it enters this host.
    fn macs(&self, from: End, to: End) -> ([u8; 6], [u8; 6]) {
        let router = self.world.plans[self.domain].router_mac();
        let mac = |end: End| end.endpoint.map(|number| self.world.endpoint(self.domain, number));
        match (mac(from), mac(to)) {
            (Some(from), Some(to)) if from.network == to.network => (from.mac().octets(), to.mac().octets()),
            (Some(from), Some(to)) if from.host != Some(HERE) && to.host == Some(HERE) => (router, to.mac().octets()),
            (Some(from), _) => (from.mac().octets(), router),
            (None, Some(to)) => (router, to.mac().octets()),
            (None, None) => (router, router),
        }
    }

    /// An ARP or ND packet from a random endpoint.
    fn neighbour(&self, rng: &mut Rng) -> Option<TestPacket> {
        let here = local(rng, self.world, self.domain, true).endpoint;
        let any = rng.below(self.world.plans[self.domain].endpoints.len());
        let endpoint = if rng.percent(85) { here.unwrap_or(any) } else { any };
        let frame = neighbours::random(rng, self.world, self.domain, endpoint);
        self.carried(endpoint, &frame, "neighbours")
    }

    /// A broadcast, multicast, unknown unicast or non-IP frame.
    fn bum_frame(&self, rng: &mut Rng) -> Option<TestPacket> {
        let reply = rng.percent(50);
        let sender = self.ends[usize::from(reply)].endpoint?;
        let mut draft = self.draft(rng, reply, SYN);
        draft.from = self.world.endpoint(self.domain, sender).mac().octets();
        let odd = odd::make_bum(rng, &mut draft);
        if rng.percent(10) {
            let router = self.world.plans[self.domain].router_mac();
            odd::field(rng, &mut draft, &self.ends.map(|end| end.address), router);
        }
        self.carried(sender, &draft.bytes(), odd)
    }

    /// Wraps a frame as it reaches this host: from a local port, or tunnelled from the sender's host.
    fn carried(&self, sender: usize, frame: &[u8], odd: &'static str) -> Option<TestPacket> {
        let plan = &self.world.plans[self.domain];
        let endpoint = &plan.endpoints[sender];
        let (entrance, packet) = match endpoint.host.filter(|_| !plan.removed) {
            Some(HERE) | None => (Entrance::Port(self.domain, sender), frame.to_vec()),
            Some(D) => return None,
            Some(host) => {
                let (ours, theirs) = self.world.tunnel(host);
                let vni = plan.networks[endpoint.network].vni;
                let tunnel = Tunnel::between(theirs, ours, plan.encapsulation, vni);
                (Entrance::Underlay, tunnel.encapsulate(frame))
            }
        };
        Some(TestPacket {
            entrance,
            packet,
            mutation: odd,
            repeats: 0,
        })
    }

    fn send(&self, rng: &mut Rng, reply: bool, draft: &Draft, odd: &'static str) -> Option<TestPacket> {
        let (entrance, tunnel) = self.entrance(rng, reply)?;
        let frame = draft.bytes();
        let packet = tunnel.map_or_else(|| frame.clone(), |tunnel| tunnel.encapsulate(&frame));
        Some(TestPacket {
            entrance,
            packet,
            mutation: odd,
            repeats: 0,
        })
    }

    /// Whether the flow's packets are alike, so that they can be repeated.
    fn is_steady(&self) -> bool {
        matches!(
            self.protocol,
            FlowProtocol::Tcp(..)
                | FlowProtocol::Udp(..)
                | FlowProtocol::Sctp(..)
                | FlowProtocol::Echo(_)
                | FlowProtocol::Number(_)
        )
    }

    /// Like `send`, but sometimes also corrupts or truncates the bytes.
    fn send_mutated(&self, rng: &mut Rng, reply: bool, draft: &Draft, odd: &'static str) -> Option<TestPacket> {
        let mut sent = self.send(rng, reply, draft, odd)?;
        if rng.percent(20) {
            sent.mutation = odd::bytes(rng, &mut sent.packet);
        }
        Some(sent)
    }

    /// Like `send`, but mutates the outer headers. Returns `None` if the packet is not tunnelled.
    fn send_with_mutated_tunnel(&self, rng: &mut Rng, reply: bool, draft: &Draft) -> Option<TestPacket> {
        let (entrance, tunnel) = self.entrance(rng, reply)?;
        let mut tunnel = tunnel?;
        let odd = odd::tunnel(rng, &mut tunnel);
        let packet = odd::outside(rng, &tunnel, tunnel.encapsulate(&draft.bytes()), odd);
        Some(TestPacket {
            entrance,
            packet,
            mutation: odd,
            repeats: 0,
        })
    }

    /// Where an end's packets enter this host, and in which tunnel. Returns `None` if the end sends nothing.
    fn entrance(&self, rng: &mut Rng, reply: bool) -> Option<(Entrance, Option<Tunnel>)> {
        let [from, to] = if reply { [self.ends[1], self.ends[0]] } else { self.ends };
        let plan = &self.world.plans[self.domain];
        let host_of = |number: usize| plan.endpoints[number].host.filter(|_| !plan.removed);
        let sender = from.endpoint.map(|number| (number, host_of(number)));
        let host = match sender {
            // Packets from detached endpoints are all dropped the same way, so keep them rare.
            Some((_, None)) if rng.percent(95) => return None,
            Some((number, Some(HERE) | None)) => return Some((Entrance::Port(self.domain, number), None)),
            // A host without a tunnel sends nothing, but an unknown host may spoof its packets.
            Some((_, Some(D))) if rng.percent(92) => return None,
            Some((_, Some(D))) => STRANGER,
            Some((_, Some(host))) => host,
            None if rng.percent(4) => STRANGER,
            None => return None,
        };
        let (ours, theirs) = self.world.tunnel(host);
        let network = to.endpoint.map_or(0, |number| plan.endpoints[number].network);
        let vni = plan.networks[network].vni;
        let tunnel = Tunnel::between(theirs, ours, plan.encapsulation, vni);
        Some((Entrance::Underlay, Some(tunnel)))
    }

    /// Sometimes replaces the responder (if `reply`) or the initiator with a random endpoint.
    fn with_random_sender(&self, rng: &mut Rng, reply: bool) -> Self {
        let mut ends = self.ends;
        if rng.percent(40) {
            let endpoint = rng.below(self.world.plans[self.domain].endpoints.len());
            let v4 = ends[0].address.is_ipv4();
            ends[usize::from(reply)] = End {
                address: address_of(rng, self.world, self.domain, endpoint, v4),
                endpoint: Some(endpoint),
            };
        }
        Self { ends, ..*self }
    }

    /// An ICMP error about a packet, sent by its receiver.
    fn error(&self, rng: &mut Rng, reply: bool, about: &Draft) -> Draft {
        let mut error = self.draft(rng, !reply, ACK);
        let v4 = error.source.is_ipv4();
        error.fragment = None;
        error.payload = 0;
        let mut body = about.bytes().split_off(if about.vlan { 18 } else { 14 });
        body.truncate(rng.between(20, 120));
        if rng.percent(15) {
            let at = rng.below(body.len());
            body[at] = rng.byte();
        }
        error.upper = Upper::Icmp {
            kind: *rng.pick(if v4 { &[3, 3, 11, 12] } else { &[1, 2, 3, 4] }),
            code: rng.below(3) as u8,
            rest: [0; 4],
            body,
        };
        error
    }
}

/// Picks a local endpoint, or the first endpoint if none is local.
fn local(rng: &mut Rng, world: &World, domain: usize, v4: bool) -> End {
    let plan = &world.plans[domain];
    let here: Vec<usize> = (0..plan.endpoints.len())
        .filter(|number| plan.endpoints[*number].host == Some(HERE))
        .collect();
    let endpoint = if here.is_empty() { 0 } else { *rng.pick(&here) };
    End {
        address: address_of(rng, world, domain, endpoint, v4),
        endpoint: Some(endpoint),
    }
}

/// Picks the flow's other end, usually one that `here` can reach.
fn remote(rng: &mut Rng, world: &World, domain: usize, v4: bool, here: End) -> End {
    let plan = &world.plans[domain];
    let own = here.endpoint.map(|number| &plan.endpoints[number]);
    let joined = |network: usize| plan.router && plan.networks[network].joined;
    let reachable = |number: &usize| {
        let endpoint = &plan.endpoints[*number];
        let routed = own.is_some_and(|own| joined(own.network) && joined(endpoint.network));
        let near = own.is_some_and(|own| own.network == endpoint.network);
        here.endpoint != Some(*number) && endpoint.host.is_some() && (near || routed)
    };
    let candidates: Vec<usize> = (0..plan.endpoints.len()).filter(reachable).collect();
    let endpoint = if candidates.is_empty() || rng.percent(5) {
        rng.below(plan.endpoints.len())
    } else {
        *rng.pick(&candidates)
    };
    let network = plan.endpoints[endpoint].network;
    let unowned = |address| End {
        address,
        endpoint: None,
    };
    match rng.below(40) {
        0 => unowned(addresses(network, 1)[usize::from(!v4)]),
        1 => unowned(addresses(network, 99)[usize::from(!v4)]),
        2..9 => {
            let outside: Vec<&&str> = OUTSIDE.iter().filter(|text| text.contains(':') != v4).collect();
            let prefix: IpNet = rng.pick(&outside).parse().unwrap();
            unowned(next(prefix.addr(), rng.below(9)))
        }
        _ => End {
            address: address_of(rng, world, domain, endpoint, v4),
            endpoint: Some(endpoint),
        },
    }
}

/// Picks one of an endpoint's addresses, or an address in a prefix routed through it.
fn address_of(rng: &mut Rng, world: &World, domain: usize, endpoint: usize, v4: bool) -> IpAddr {
    let endpoint = world.endpoint(domain, endpoint);
    let prefixes: Vec<_> = routed_prefixes(endpoint.network, endpoint.number)
        .into_iter()
        .filter(|prefix| prefix.addr().is_ipv4() == v4 && prefix.prefix_len() > 0)
        .collect();
    if rng.percent(if endpoint.routes_prefixes { 30 } else { 2 }) && !prefixes.is_empty() {
        let prefix = rng.pick(&prefixes);
        let more = if prefix.prefix_len() == prefix.max_prefix_len() {
            0
        } else {
            rng.below(4)
        };
        return next(prefix.addr(), more);
    }
    if !v4 && rng.percent(4) {
        return endpoint.mac().link_local().into();
    }
    addresses(endpoint.network, endpoint.last)[usize::from(!v4)]
}

/// Adds `by` to an address.
fn next(address: IpAddr, by: usize) -> IpAddr {
    match address {
        IpAddr::V4(v4) => IpAddr::V4((u32::from(v4) + by as u32).into()),
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) + by as u128).into()),
    }
}
