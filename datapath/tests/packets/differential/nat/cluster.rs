//! Two loaded datapaths. A packet is run through their hooks until it reaches a workload or the outside.

use std::net::IpAddr;

use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{HashMap, MapData};
use datapath::{Config, Interface, MapWriter};
use datapath_common::gateway::{HOST_ROUTE_NODE, HostRoute, Uplink};
use datapath_common::nat::{Choice, NatKey, Translation};
use datapath_common::{Address, Connection, ConnectionKey, FLOW_ENCAPSULATE, Peer, Port, Reason, RouteKey, Settings};
use overlay::forwarding::Forwarding;
use overlay::model::nat::{Dropped, Flow, Party, Ports};

use super::domains::domain;
use super::packets::{Shape, build};
use crate::differential::hosts::{B, GENEVE, HERE, VXLAN, node, tunnel_ends, vtep};
use crate::differential::plan::{Endpoint, Plan};
use crate::differential::programs::address;
use crate::fixtures::{self, LOOPBACK};
use crate::harness::{Context, Harness, peer_b4};

const HOSTS: [u8; 2] = [HERE, B];
const FIRST_HOST_PORT: u16 = 65_500;
const FIRST_IFINDEX: usize = 1000;
pub(super) const NEXT_HOP: [u8; 6] = [2, 0xee, 9, 9, 9, 9];

pub(super) struct Cluster {
    hosts: Vec<(Harness, MapWriter)>,
    pub(super) domains: Vec<(Plan, Forwarding)>,
    /// Runs that used the flow cache.
    pub(super) cached: usize,
}

/// An IP packet at its receiver.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) party: Party,
    pub(super) packet: Vec<u8>,
    pub(super) hairpinned: bool,
}

impl Cluster {
    pub(super) fn load() -> Self {
        Self {
            hosts: HOSTS.into_iter().map(host).collect(),
            domains: Vec::new(),
            cached: 0,
        }
    }

    /// Installs the domains and forgets all connections.
    pub(super) fn reset(&mut self, mode: &str, underlay_v4: bool) {
        let domains = [0, 1].map(|number| domain(number, mode, underlay_v4));
        for (host, (harness, maps)) in HOSTS.into_iter().zip(&mut self.hosts) {
            for (plan, view) in &domains {
                let interfaces = plan.endpoints.iter().map(|it| {
                    (
                        it.name(),
                        Interface {
                            ifindex: ifindex(plan, it),
                            mac: [0; 6],
                            namespace: false,
                        },
                    )
                });
                let route = |local, remote| Peer {
                    local: address(local),
                    remote: address(remote),
                    mtu: 1500,
                    ..peer_b4()
                };
                maps.apply(&overlay::compile(view, node(host)), &interfaces.collect(), route)
                    .unwrap();
            }
            for map in ["CONNECTIONS", "HALF_OPEN", "CROWDED"] {
                harness.clear_map::<ConnectionKey, Connection>(map);
            }
            for map in ["TRANSLATIONS", "NAT_HALF_OPEN", "NAT_CROWDED"] {
                harness.clear_map::<ConnectionKey, Translation>(map);
            }
            harness.clear_map::<ConnectionKey, Choice>("CHOICES");
            harness.clear_flows();
        }
        self.domains = domains
            .map(|(plan, view)| (plan, overlay::compile(&view, node(HERE))))
            .into();
        self.set_next_hop(NEXT_HOP);
    }

    /// Sets the gateway's next hop. The external interface is the loopback, whose MAC address is zero.
    pub(super) fn set_next_hop(&mut self, mac: [u8; 6]) {
        let id = self.domains[0]
            .1
            .edge
            .gateways
            .values()
            .next()
            .unwrap()
            .failover_group();
        for ((harness, _), ifindex) in self.hosts.iter_mut().zip([LOOPBACK, 0]) {
            // The daemon invalidates the caches with this change.
            harness.clear_flows();
            harness.put(
                "UPLINKS",
                id,
                Uplink {
                    active: 0,
                    active_mtu: 1500,
                    readiness: 0,
                    announces: 1,
                    ifindex,
                    mac: [0; 6],
                    next_hops: [mac; 2],
                    relays: [[0; 6]; 8],
                    zero: 0,
                },
            );
        }
    }

    /// Empties the maps whose entries a flood of new connections could evict.
    pub(super) fn evict(&mut self) {
        for (harness, _) in &mut self.hosts {
            harness.clear_map::<ConnectionKey, Translation>("NAT_HALF_OPEN");
            harness.clear_map::<ConnectionKey, Translation>("NAT_CROWDED");
            harness.clear_map::<ConnectionKey, Choice>("CHOICES");
            harness.clear_flows();
        }
    }

    pub(super) fn on_all_hosts(&mut self, change: impl Fn(&mut Harness)) {
        self.hosts.iter_mut().for_each(|(harness, _)| change(harness));
    }

    /// The backends leave the second host, and the gateway node has yet to learn of it.
    pub(super) fn remove_remote_backends(&mut self) {
        self.hosts[1].0.clear_map::<NatKey, Address>("BACKENDS");
    }

    pub(super) fn remembered_choices(&mut self) -> usize {
        let count = |(harness, _): &mut (Harness, _)| {
            let map = HashMap::<_, ConnectionKey, Choice>::try_from(harness.map("CHOICES"));
            map.unwrap().keys().count()
        };
        self.hosts.iter_mut().map(count).sum()
    }

    /// Uses up a rate limit of every endpoint.
    pub(super) fn exhaust(&mut self, kind: u32) {
        for (harness, _) in &mut self.hosts {
            (1..64).for_each(|endpoint| harness.exhaust(endpoint, kind));
        }
    }

    pub(super) fn endpoint(&self, party: &Party) -> Option<(&Plan, &Endpoint)> {
        let (domain, name) = party.as_ref()?;
        let (plan, _) = self.domains.iter().find(|(_, it)| it.domain == *domain)?;
        Some((plan, plan.endpoints.iter().find(|it| it.name() == *name)?))
    }

    pub(super) fn host_ports(&self, sent: &Flow) -> Ports {
        let ip = tunnel_ends(self.endpoint(&sent.party).and_then(|(_, it)| it.host).unwrap_or(HERE))
            [usize::from(sent.source.is_ipv6())];
        (ip, FIRST_HOST_PORT).into()..=(ip, u16::MAX).into()
    }

    /// Runs a packet until it is received or dropped. Workloads address all frames to their router's MAC address.
    pub(super) fn send(&mut self, sent: &Flow, shape: Shape) -> Result<Received, Dropped> {
        let (mut host, mut hook, mut macs) = (
            usize::from(tunnel_ends(B).contains(&sent.destination.ip())),
            "from_outside",
            [[0; 6], NEXT_HOP],
        );
        if let Some((plan, endpoint)) = self.endpoint(&sent.party) {
            (host, hook, macs) = (
                usize::from(endpoint.host == Some(B)),
                "from_endpoint",
                [plan.router_mac(), endpoint.mac().octets()],
            );
            let (ifindex, (harness, _)) = (ifindex(plan, endpoint), &mut self.hosts[host]);
            let port: Port = harness.value("PORTS", &ifindex).unwrap();
            harness.put("PORTS", LOOPBACK, port);
        }
        let ether_type = if sent.source.is_ipv4() { [0x08, 0] } else { [0x86, 0xdd] };
        let (mut frame, mut hairpinned) = (
            [macs.as_flattened(), &ether_type, &build(sent, shape, 64)].concat(),
            false,
        );
        for _ in 0..6 {
            let (harness, _) = &mut self.hosts[host];
            if hook == "from_outside" {
                // The loopback stands for either kind of interface.
                let mut ports = HashMap::<_, u32, Port>::try_from(harness.map("PORTS")).unwrap();
                let _ = ports.remove(&LOOPBACK);
            }
            harness.clear_trace();
            frame = harness.run(hook, &frame, Context::default()).unwrap().1;
            let trace = harness.trace();
            self.cached += trace.fast as usize;
            match (Reason::from_number(trace.reason), trace.flags & FLOW_ENCAPSULATE != 0) {
                (Some(reason), _) => return Err(reason.name()),
                _ if trace.peer != 0 => (host, hook) = (1 - host, "from_underlay"),
                (_, true) if frame[..6] == [0; 6] => (hook, hairpinned) = ("from_outside", true),
                (_, true) => {
                    return Ok(Received {
                        party: None,
                        packet: frame[14..].to_vec(),
                        hairpinned,
                    });
                }
                _ => {
                    let index = (trace.egress as usize)
                        .checked_sub(FIRST_IFINDEX)
                        .ok_or("not forwarded")?;
                    let (plan, _) = &self.domains[index / 100];
                    let endpoint = &plan.endpoints[index % 100];
                    assert_eq!(
                        frame[..14],
                        [&endpoint.mac().octets()[..], &plan.router_mac(), &ether_type].concat()
                    );
                    return Ok(Received {
                        party: Some((plan.domain(), endpoint.name())),
                        packet: frame[14..].to_vec(),
                        hairpinned,
                    });
                }
            }
        }
        Err("loop")
    }
}

fn ifindex(plan: &Plan, endpoint: &Endpoint) -> u32 {
    (FIRST_IFINDEX + 100 * plan.number + usize::from(endpoint.number)) as u32
}

fn host(number: u8) -> (Harness, MapWriter) {
    let (mut harness, own, [ipv4, ipv6]) = (
        Harness::small(),
        vtep(number, true, true),
        tunnel_ends(number).map(address),
    );
    harness.settings(Settings {
        ipv4,
        ipv6,
        kernel: harness.kernel_flags(),
        ..fixtures::settings()
    });
    let mut routes = LpmTrie::<&mut MapData, RouteKey, HostRoute>::try_from(harness.map("HOST_ROUTES")).unwrap();
    let key = |ip: IpAddr, bits: u32| {
        Key::new(
            64 + bits,
            RouteKey {
                router: [0; 4],
                family: [0, 0, 0, if ip.is_ipv4() { 4 } else { 6 }],
                address: address(ip),
            },
        )
    };
    for ip in HOSTS.into_iter().flat_map(tunnel_ends) {
        let route = HostRoute {
            interface: 1,
            ifindex: LOOPBACK,
            mtu: 1500,
            flags: 0,
            first_port: FIRST_HOST_PORT.into(),
            source: address(ip),
            next_hop: [0; 16],
        };
        routes
            .insert(
                &key(ip, 128),
                HostRoute {
                    flags: HOST_ROUTE_NODE,
                    ..route
                },
                0,
            )
            .unwrap();
        if tunnel_ends(number).contains(&ip) {
            routes.insert(&key(ip, 0), route, 0).unwrap();
        }
    }
    let config = Config {
        providers: Default::default(),
        bpffs: "/".into(),
        node: node(number),
        ipv4: own.ipv4,
        ipv6: own.ipv6,
        port: VXLAN,
        geneve_port: GENEVE,
        strict_vxlan: false,
        connections: datapath::CONNECTIONS_MAX,
    };
    let maps = MapWriter::open(harness.loaded(), &config).unwrap();
    (harness, maps)
}
