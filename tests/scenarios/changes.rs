//! A flow stays on the fast path while its domain gets thirty unrelated changes per second: almost none of its flow
//! cache entries are invalidated.
//!
//! The test counts increments of the `GENERATIONS` slots that the flow's cache entries depend on. That is an upper
//! bound on its slow-path packets, because each invalidated entry is rebuilt once.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::api;
use fabric_tests::deadline::eventually;
use fabric_tests::fault::pin;
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::{Netns, inside, run};
use fabric_tests::scenario::{on, progress, step};
use serde_json::Value;

const HOSTS: [&str; 2] = ["fab1", "fab2"];
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 40, 0, 11);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 40, 0, 12);
const PORT: u16 = 11_111;
/// The number of unattached endpoints that the test modifies.
const OTHERS: usize = 60;
const CHANGES: usize = 150;
/// The interval between changes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(25);
/// The timeout of API calls and UDP replies.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The largest acceptable share of slow-path packets.
const SHARE_MAX: f64 = 0.05;

pub(crate) fn main() -> ExitCode {
    on(
        "changes",
        Fixture::make,
        vec![
            step("related_change_invalidates_the_flow_cache", control),
            step("unrelated_changes_keep_a_flow_on_the_fast_path", changes),
        ],
    )
}

/// A client and a server on two hosts, in a domain with many endpoints and with rules that select some of them.
struct Fixture {
    client: Netns,
    server: Netns,
    lab: Lab,
}

fn endpoint(name: &str, address: Ipv4Addr, app: &str) -> String {
    format!(
        "{{kind: Endpoint, domain: many, name: {name}, \
         spec: {{network: lan, addresses: [{address}], labels: {{app: {app}}}}}}}\n"
    )
}

fn other(number: usize, app: &str) -> String {
    let address = u32::from(Ipv4Addr::new(10, 40, 1, 0)) + u32::try_from(number).unwrap_or_default();
    endpoint(&format!("other-{number}"), address.into(), app)
}

/// The policy that lets clients reach servers on these UDP ports.
fn rule(ports: &str) -> String {
    format!(
        "{{kind: SecurityPolicy, domain: many, name: servers, spec: {{appliesTo: {{matchLabels: {{app: server}}}}, \
         ingress: [{{action: allow, from: {{selector: {{matchLabels: {{app: client}}}}}}, protocol: udp, ports: {ports}}}]}}}}\n"
    )
}

fn manifest() -> String {
    let mut all = vec![
        "{kind: Domain, name: many, spec: {defaultPolicy: deny}}\n".to_owned(),
        "{kind: Network, domain: many, name: lan, spec: {subnets: [10.40.0.0/16]}}\n".to_owned(),
        "{kind: SecurityPolicy, domain: many, name: open, spec: {appliesTo: {}, egress: [{action: allow}]}}\n"
            .to_owned(),
        rule("[11111]"),
        endpoint("client", CLIENT, "client"),
        endpoint("server", SERVER, "server"),
    ];
    all.extend((0..OTHERS).map(|number| other(number, "quiet")));
    all.join("---\n")
}

impl Fixture {
    fn make() -> Result<Self> {
        let lab = Lab::up("changes", 2, Underlay::Ipv4)?;
        lab.must_apply("fab1", &manifest())?;
        let [client, server] = [("client", HOSTS[0]), ("server", HOSTS[1])].map(|(name, host)| {
            let netns = Netns::make(lab.netns(name))?;
            let endpoint = format!("many/{name}");
            lab.ctl(host, &["endpoint", "attach", &endpoint, "--netns", &netns.name])?;
            Ok::<_, anyhow::Error>(netns)
        });
        Ok(Self {
            client: client?,
            server: server?,
            lab,
        })
    }

    /// Runs an action while the client and server exchange datagrams at full speed. Returns the number of round trips.
    fn under_traffic(&self, something: impl FnOnce() -> Result<()>) -> Result<u64> {
        let server = inside(&self.server.name, || Ok(UdpSocket::bind((SERVER, PORT))?))?;
        let client = inside(&self.client.name, || Ok(UdpSocket::bind((CLIENT, PORT))?))?;
        for socket in [&server, &client] {
            socket.set_read_timeout(Some(TIMEOUT))?;
        }
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let echo = scope.spawn(|| echo_loop(&server));
            let asks = scope.spawn(|| send_requests(&client, &stop));
            let done = something();
            stop.store(true, Ordering::SeqCst);
            let asked = asks.join().map_err(|_| anyhow::anyhow!("the client panicked"))?;
            let echoed = echo.join().map_err(|_| anyhow::anyhow!("the server panicked"))?;
            done?;
            echoed.and(asked)
        })
    }

    fn snapshots(&self) -> Result<Vec<Snapshot>> {
        HOSTS.iter().map(|host| snapshot(&self.lab, host)).collect()
    }

    fn socket(&self, number: usize) -> PathBuf {
        self.lab.host_folder(HOSTS[number % HOSTS.len()]).join("api.sock")
    }
}

/// Echoes datagrams until an empty one arrives.
fn echo_loop(socket: &UdpSocket) -> Result<()> {
    loop {
        let mut buffer = [0; 8];
        let (length, from) = match socket.recv_from(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            other => other.context("no request arrived")?,
        };
        socket.send_to(&buffer[..length], from)?;
        if length == 0 {
            return Ok(());
        }
    }
}

fn send_requests(socket: &UdpSocket, stop: &AtomicBool) -> Result<u64> {
    let mut number = 0_u64;
    let asked = loop {
        if stop.load(Ordering::SeqCst) {
            break Ok(number);
        }
        let mut buffer = [0; 8];
        socket.send_to(&number.to_be_bytes(), (SERVER, PORT))?;
        let answer = loop {
            match socket.recv(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                other => break other,
            }
        };
        match answer {
            Ok(_) if u64::from_be_bytes(buffer) == number => number += 1,
            other => break Err(anyhow::anyhow!("no answer to {number}: {other:?}, {buffer:?}")),
        }
    };
    // An empty datagram stops the server.
    socket.send_to(&[], (SERVER, PORT))?;
    asked
}

/// The slots that the flow's cache entries depend on: slot → (generation, number of dependent entries).
type Snapshot = BTreeMap<u32, (u32, u64)>;

/// The byte offset of the slots in a flow cache value (`datapath_common::Flow`).
const SLOTS_OFFSET: usize = 24;

fn snapshot(lab: &Lab, host: &str) -> Result<Snapshot> {
    let flows = bpftool(&["dump"], &pin(lab, host, "FLOWS")?, &[])?;
    let generations = pin(lab, host, "GENERATIONS")?;
    let [client, server] = [CLIENT, SERVER].map(|ip| ip.to_ipv6_mapped().octets());
    let ways = [[client, server].concat(), [server, client].concat()];
    let mut look = Snapshot::new();
    for flow in flows.as_array().context("no list of flows")? {
        let (key, value) = (bytes(&flow["key"])?, bytes(&flow["value"])?);
        if !ways.iter().any(|way| key.ends_with(way)) {
            continue;
        }
        let slots = value
            .get(SLOTS_OFFSET..SLOTS_OFFSET + 12)
            .context("a flow without slots")?;
        for slot in slots.chunks(4) {
            let known = look.entry(number(slot)?).or_insert((0, 0));
            known.1 += 1;
            if known.1 == 1 {
                let slot: Vec<String> = slot.iter().map(u8::to_string).collect();
                let slot = slot.iter().map(String::as_str);
                let found = bpftool(
                    &["lookup"],
                    &generations,
                    &["key"].into_iter().chain(slot).collect::<Vec<_>>(),
                )?;
                known.0 = number(&bytes(&found["value"])?)?;
            }
        }
    }
    ensure!(!look.is_empty(), "{host} has no cache entry for the flow");
    Ok(look)
}

fn bpftool(what: &[&str], map: &Path, arguments: &[&str]) -> Result<Value> {
    let mut command = Command::new("bpftool");
    command
        .args(["-j", "map"])
        .args(what)
        .arg("pinned")
        .arg(map)
        .args(arguments);
    Ok(serde_json::from_slice(&run(&mut command)?.stdout)?)
}

/// Parses a byte array in the format of `bpftool -j`.
fn bytes(list: &Value) -> Result<Vec<u8>> {
    let byte = |it: &Value| u8::from_str_radix(it.as_str()?.strip_prefix("0x")?, 16).ok();
    let all: Option<Vec<u8>> = list.as_array().context("no bytes")?.iter().map(byte).collect();
    all.with_context(|| format!("no bytes: {list}"))
}

fn number(bytes: &[u8]) -> Result<u32> {
    Ok(u32::from_ne_bytes(bytes.try_into()?))
}

/// The number of cache entry invalidations between two snapshots.
fn invalidations(before: &[Snapshot], after: &[Snapshot]) -> u64 {
    let of = |(before, after): (&Snapshot, &Snapshot)| -> u64 {
        let fell = |(slot, (generation, flows)): (&u32, &(u32, u64))| {
            let (old, _) = before.get(slot)?;
            Some(u64::from(generation.wrapping_sub(*old)) * flows)
        };
        after.iter().filter_map(fell).sum()
    };
    before.iter().zip(after).map(of).sum()
}

/// Positive control: shows that the measurement detects invalidations.
fn control(stage: &Fixture) -> Result<()> {
    stage.under_traffic(|| {
        let before = eventually("the flow is cached", || stage.snapshots())?;
        stage.lab.must_apply("fab1", &rule("[11111, 11113]"))?;
        eventually("the cache entries are invalidated on both hosts", || {
            let after = stage.snapshots()?;
            for number in 0..HOSTS.len() {
                let fell = invalidations(&before[number..=number], &after[number..=number]);
                ensure!(fell > 0, "no entry was invalidated on {}", HOSTS[number]);
            }
            Ok(())
        })
    })?;
    Ok(())
}

fn changes(stage: &Fixture) -> Result<()> {
    let mut fell = 0;
    let rounds = stage.under_traffic(|| {
        let before = eventually("the flow is cached", || stage.snapshots())?;
        for number in 0..CHANGES {
            let manifest = match number % 3 {
                // The endpoint joins or leaves a group that the server's policy selects.
                0 => other(number % OTHERS, if number < CHANGES / 2 { "server" } else { "quiet" }),
                1 => other(number % OTHERS, if number < CHANGES / 2 { "client" } else { "quiet" }),
                _ => other(OTHERS + number, "quiet"),
            };
            api::apply(&stage.socket(number), &manifest, TIMEOUT)?;
            thread::sleep(CHANGE_INTERVAL);
        }
        stage.lab.converged(&HOSTS)?;
        // Once this last change is applied on both hosts, so are all earlier ones.
        stage.lab.must_apply("fab1", &other(OTHERS, "quiet"))?;
        fell = invalidations(&before, &stage.snapshots()?);
        Ok(())
    })?;
    // Each round trip is two packets, and both hosts process each.
    let packets = 2 * 2 * rounds;
    progress(format!(
        "{CHANGES} changes, {packets} packets, at most {fell} decided by the slow path"
    ));
    ensure!(packets > 1000, "too little traffic: {packets} packets");
    let share = f64::from(u32::try_from(fell)?) / f64::from(u32::try_from(packets)?);
    ensure!(share < SHARE_MAX, "{share} of the packets took the slow path");
    Ok(())
}
