//! Simulates an hour without a daemon at 1,000 new connections per second (see `clock.rs`). There is no conntrack GC
//! and one connection in ten never closes, so `CONNECTIONS` fills up. The test shows that:
//!
//! * none of the 21 million packets is dropped, before or after the maps are full;
//! * a connection with traffic once a minute survives, even if it started when `CONNECTIONS` was full;
//! * an idle connection survives if it started while there was room, since established ones last 7,440 s;
//! * a closed connection's tuple can be reused;
//! * unsolicited packets are dropped and half-open connections expire after a minute, so the policy and the simulated
//!   clock both work.
//!
//! The policy allows only outgoing connections, so an accepted reply proves that its connection is tracked.
//!
//! `FABRIC_LONG` (`tests/run.sh --long`) runs the test at full scale. By default, both the map sizes and the connection
//! rate are divided by 32, so the maps fill up at the same simulated time.

use std::collections::BTreeSet;

use aya::programs::{TestRun as _, TestRunOptions};
use datapath_common::connection::State;
use datapath_common::{AUDIT_CONNECTIONS_FULL, Port, Reason, slot};

use crate::clock::Clock;
use crate::connections::key;
use crate::fate::REDIRECTED;
use crate::fixtures::{self, DB, RED, RED_DOMAIN, WEB, Workload};
use crate::frames::{Tunnel, tcp4_back, tcp4_flags};
use crate::harness::Harness;
use crate::rules::{ALLOW, set_rules};

/// New connections per second at full scale.
const RATE: u32 = 1000;
const HOUR: u32 = 3600;
/// Simulated seconds per step.
const STEP: u32 = 4;
/// The default divisor for the rate and the map sizes.
const SCALE_DIVISOR: u32 = 32;
/// The maps that fill up, with their full sizes.
const TABLES: [(&str, u32); 4] = [
    ("CONNECTIONS", 262_144),
    ("HALF_OPEN", 131_072),
    ("CROWDED", 65_536),
    ("FLOWS", 131_072),
];
/// The number of client workloads. One is not enough, since each has a quota of 65,536 connections.
const CLIENTS: u32 = 8;
/// Steps per minute: the interval between packets of an active connection.
const MINUTE: u32 = 60 / STEP;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// The offsets of the TCP ports and flags in an IPv4 frame.
const PORTS: usize = 14 + 20;
const FLAGS: usize = PORTS + 13;
/// The size of the outer headers.
const TUNNEL: usize = 14 + 20 + 8 + 8;

/// The client workload with this index.
fn opener(number: u32) -> Workload {
    let number = u8::try_from(number).unwrap();
    let mut v6 = WEB.v6;
    v6[15] = 0x50 + number;
    Workload {
        endpoint: 50 + u32::from(number),
        mac: [0x02, 0xaa, 0, 0, 2, number],
        v4: [10, 0, 0, 50 + number],
        v6,
        ..WEB
    }
}

/// A TCP connection.
#[derive(Debug, Clone, Copy)]
struct TcpConnection {
    opener: u32,
    ports: (u16, u16),
}

impl TcpConnection {
    /// Derives unique ports from the connection's number.
    fn new(opener: u32, number: u32) -> Self {
        let source = 0x8000 | (number & 0x7fff) as u16;
        let destination = 1000 + (number >> 15) as u16;
        Self {
            opener,
            ports: (source, destination),
        }
    }
}

/// The simulated host.
struct Host {
    harness: Harness,
    clock: Clock,
    /// Per client, a template for outgoing packets. `back` has those for tunnelled incoming packets.
    out: Vec<Vec<u8>>,
    back: Vec<Vec<u8>>,
    /// The client that the `BPF_PROG_TEST_RUN` interface currently stands for.
    port: Option<u32>,
    /// The number of connections that each client has started.
    begun: [u32; CLIENTS as usize],
    packets: u64,
}

impl Host {
    /// Creates a host whose map sizes are divided by `share`.
    fn new(share: u32) -> Self {
        let sizes = TABLES.map(|(name, entries)| (name, entries / share));
        let mut bench = Harness::sized(&sizes);
        set_rules(&mut bench, &[ALLOW], &[]);
        let openers: Vec<Workload> = (0..CLIENTS).map(opener).collect();
        for opener in &openers {
            bench.station(RED, *opener);
        }
        let inward = |opener| Tunnel::inbound(RED).by_b(&tcp4_back(&DB, opener, ACK));
        Self {
            clock: Clock::of(&bench),
            harness: bench,
            out: openers.iter().map(|opener| tcp4_flags(opener, &DB, ACK)).collect(),
            back: openers.iter().map(inward).collect(),
            port: None,
            begun: [0; CLIENTS as usize],
            packets: 0,
        }
    }

    /// Allocates a client's next connection without sending anything.
    fn next_connection(&mut self, opener: u32) -> TcpConnection {
        let begun = &mut self.begun[opener as usize];
        *begun += 1;
        TcpConnection::new(opener, *begun)
    }

    /// Sends a packet from the client and returns whether it was forwarded.
    fn sends(&mut self, line: TcpConnection, flags: u8) -> bool {
        if self.port.replace(line.opener) != Some(line.opener) {
            self.harness.port(Some(port(&opener(line.opener))));
        }
        let frame = &mut self.out[line.opener as usize];
        fill(frame, line.ports, flags);
        self.packets += 1;
        redirects(&self.harness, "from_endpoint", frame)
    }

    /// Sends a packet from the server and returns whether it was forwarded.
    fn receives(&mut self, line: TcpConnection, flags: u8) -> bool {
        let frame = &mut self.back[line.opener as usize];
        fill(&mut frame[TUNNEL..], (line.ports.1, line.ports.0), flags);
        self.packets += 1;
        redirects(&self.harness, "from_underlay", frame)
    }

    /// Performs the handshake and returns whether every packet was forwarded.
    fn opens(&mut self, line: TcpConnection) -> bool {
        self.sends(line, SYN) && self.receives(line, SYN | ACK) && self.sends(line, ACK)
    }

    fn closes(&mut self, line: TcpConnection) -> bool {
        self.sends(line, FIN | ACK) && self.receives(line, FIN | ACK) && self.sends(line, ACK)
    }

    fn exchanges_data(&mut self, line: TcpConnection) -> bool {
        self.receives(line, ACK) && self.sends(line, ACK)
    }

    /// The state in the connection's conntrack entry, even if that has expired.
    fn state(&self, line: TcpConnection) -> Option<u32> {
        let tuple = key(6, &opener(line.opener), &DB, line.ports);
        self.harness.connection(tuple).map(|connection| connection.state)
    }

    /// Whether the connection is in `CONNECTIONS` rather than an LRU map.
    fn is_permanent(&self, line: TcpConnection) -> bool {
        self.harness
            .is_in_connections(key(6, &opener(line.opener), &DB, line.ports))
    }
}

fn port(workload: &Workload) -> Port {
    Port {
        endpoint: workload.endpoint,
        slot: slot::station(RED, workload.mac),
        mac: workload.mac,
        ..fixtures::port(RED, RED_DOMAIN)
    }
}

fn fill(frame: &mut [u8], ports: (u16, u16), flags: u8) {
    frame[PORTS..PORTS + 2].copy_from_slice(&ports.0.to_be_bytes());
    frame[PORTS + 2..PORTS + 4].copy_from_slice(&ports.1.to_be_bytes());
    frame[FLAGS] = flags;
}

/// Runs a program and returns whether it redirected the frame.
fn redirects(harness: &Harness, program: &str, frame: &[u8]) -> bool {
    let options = TestRunOptions {
        data_in: Some(frame),
        ..TestRunOptions::default()
    };
    let result = harness.program(program).test_run(options).expect("test run");
    result.return_value == REDIRECTED
}

/// The connections of the simulation.
#[derive(Default)]
struct Traffic {
    /// Opened in the previous step, to be closed in the next.
    open: Vec<TcpConnection>,
    /// Never closed, and idle.
    idle: Vec<TcpConnection>,
    /// Never closed, with traffic every minute.
    active: Vec<TcpConnection>,
    /// The first connection that was closed.
    closed: Option<TcpConnection>,
}

impl Traffic {
    /// Simulates `STEP` seconds.
    fn step(&mut self, host: &mut Host, step: u32, connections: u32) {
        for line in std::mem::take(&mut self.open) {
            assert!(host.closes(line), "step {step}: {line:?} cannot be closed");
            self.closed.get_or_insert(line);
        }
        for opener in 0..CLIENTS {
            let share = connections / CLIENTS + u32::from(opener < connections % CLIENTS);
            for _ in 0..share {
                self.begin(host, step, opener);
            }
        }
        if step.is_multiple_of(MINUTE) {
            for opener in 0..CLIENTS {
                let line = host.next_connection(opener);
                assert!(host.opens(line), "step {step}: {line:?}");
                self.active.push(line);
            }
            for line in &self.active {
                assert!(host.exchanges_data(*line), "step {step}: {line:?} is not tracked");
            }
        }
    }

    fn begin(&mut self, host: &mut Host, step: u32, opener: u32) {
        let line = host.next_connection(opener);
        let number = host.begun[opener as usize];
        if number % 100 == 7 {
            assert!(host.sends(line, SYN), "step {step}: {line:?} is refused");
            return;
        }
        assert!(host.opens(line), "step {step}: {line:?} is refused");
        if number % 10 == 3 {
            self.idle.push(line);
        } else {
            self.open.push(line);
        }
    }
}

#[test]
fn an_hour_without_daemon_drops_no_connection() {
    let share = if std::env::var_os("FABRIC_LONG").is_some() {
        1
    } else {
        SCALE_DIVISOR
    };
    let mut host = Host::new(share);
    let mut traffic = Traffic::default();
    let mut owed = 0;
    for step in 0..HOUR / STEP {
        owed += RATE * STEP;
        traffic.step(&mut host, step, owed / share);
        owed %= share;
        host.clock.advance(STEP);
    }
    let begun: u32 = host.begun.iter().sum();
    println!(
        "{begun} connections, {} packets, {} silent",
        host.packets,
        traffic.idle.len()
    );
    assert!(begun >= HOUR * RATE / share, "{begun}");
    assert_eq!(host.harness.drops().len(), 0, "{:?}", host.harness.drops());
    let full = (AUDIT_CONNECTIONS_FULL.set, AUDIT_CONNECTIONS_FULL.index);
    assert!(host.harness.audits().get(&full) > Some(&0), "the table was full");
    check_final_state(&mut host, &traffic);
}

/// Checks the conntrack state at the end of the hour.
fn check_final_state(host: &mut Host, traffic: &Traffic) {
    let (first, last) = (traffic.active[0], traffic.active[traffic.active.len() - 1]);
    assert!(host.is_permanent(first), "the first connection is in CONNECTIONS");
    assert!(
        !host.is_permanent(last),
        "the last connection is tracked outside the full CONNECTIONS"
    );
    // Check only the earliest ones, because a domain's quota is less than half of the map.
    let early = &traffic.idle[..traffic.idle.len() / 5];
    for line in early {
        assert!(host.is_permanent(*line) && host.receives(*line, ACK), "{line:?}");
    }
    let reused = traffic.closed.expect("a closed connection");
    assert!(host.opens(reused) && host.closes(reused), "{reused:?}");
    assert_eq!(host.harness.drops().len(), 0, "{:?}", host.harness.drops());

    let unasked = host.next_connection(0);
    assert!(!host.receives(unasked, SYN), "incoming connections are denied");
    let (known, late) = (host.next_connection(0), host.next_connection(0));
    assert!(host.sends(known, SYN) && host.sends(late, SYN));
    host.clock.advance(50);
    assert!(host.receives(known, SYN | ACK), "a half-open connection survives 50 s");
    host.clock.advance(10);
    assert_eq!(
        host.state(late),
        Some(State::Opening as u32),
        "the expired entry is still in the map"
    );
    assert!(
        !host.receives(late, SYN | ACK),
        "a half-open connection expires after a minute"
    );
    let refused: BTreeSet<u32> = host.harness.drops().keys().map(|(.., reason)| *reason).collect();
    assert_eq!(refused, [Reason::Policy as u32].into());
}
