//! The cost of many endpoints and ports: system call counts, and timings printed as one line of JSON.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use membership::id::NodeId;
use nix::libc;
use overlay::fact::{Binding, Vtep};
use overlay::forwarding::{Change, FdbEntry, Forwarding, Location, Port};
use overlay::name::Mac;

use crate::calls::{Counter, tracepoint};
use crate::lab::{Host, host_and_idle_peer};
use crate::rig::namespace::Namespace;
use crate::wanted::{Workload, domain, label, vni};

const STATIONS: u32 = 100_000;
/// For the test that counts calls instead of measuring time.
const FEWER_STATIONS: u32 = 20_000;
const HOSTS: u8 = 100;
const CHANGES: u32 = 60;
const PORTS: u16 = 500;
const NAMESPACES: u16 = 10;

fn host(number: u32) -> NodeId {
    NodeId::of_key(&[u8::try_from(number % u32::from(HOSTS)).expect("below HOSTS"); 32])
}

fn station(number: u32) -> (Mac, FdbEntry) {
    let [_, a, b, c] = number.to_be_bytes();
    let station = FdbEntry {
        endpoint: label(&format!("vm-{number}")),
        place: Location::Host(host(number)),
        addresses: [[10, 1 + a, b, c].into()].into(),
        prefixes: [].into(),
        identity: 0,
        groups: [].into(),
        sharing: None,
    };
    (Mac::try_from([2, 1, 0, a, b, c]).expect("a unicast address"), station)
}

/// A domain with `stations` remote FDB entries spread over `HOSTS` hosts, and one local port.
pub(crate) fn domain_with_stations(stations: u32, a: &Host, b: &Host, web: &Namespace) -> Forwarding {
    let mut wanted = domain("red", 100, &[&Workload::in_namespace("web", 1, a, web)], a, &[b]);
    for number in 0..HOSTS {
        let vtep = Vtep {
            ipv4: Some([192, 0, 2, 100 + number].into()),
            ..b.vtep()
        };
        wanted.hosts.insert(host(number.into()), vtep);
    }
    for (mac, station) in (0..stations).map(station) {
        wanted.stations.insert((vni(100), mac), station);
    }
    let hosts = (0..HOSTS).map(|number| host(number.into())).collect();
    wanted.networks.get_mut(&label("net")).expect("exists").members = hosts;
    wanted
}

/// A change that adds or removes one FDB entry.
fn station_change(wanted: &Forwarding, number: u32, comes: bool) -> Change {
    let (mac, station) = station(number);
    Change {
        previous_rules: None,
        identities: Default::default(),
        forwarding: Forwarding {
            stations: BTreeMap::new(),
            ..wanted.clone()
        },
        endpoints: [].into(),
        stations: [((vni(100), mac), comes.then_some(station))].into(),
    }
}

/// A domain with `PORTS` local ports.
fn domain_with_ports(a: &Host, b: &Host, namespaces: &[Namespace]) -> Forwarding {
    let mut wanted = domain("blue", 200, &[], a, &[b]);
    for number in 0..PORTS {
        let [high, low] = (number + 1).to_be_bytes();
        let mac = Mac::try_from([2, 2, 0, 0, high, low]).expect("a unicast address");
        let endpoint = label(&format!("box-{number}"));
        let ip = [10, 0, high, low].into();
        let station = FdbEntry {
            endpoint: endpoint.clone(),
            place: Location::Here,
            addresses: [ip].into(),
            prefixes: [].into(),
            identity: 0,
            groups: [].into(),
            sharing: None,
        };
        let port = Port {
            network: label("net"),
            vni: vni(200),
            mac,
            addresses: [(ip, 16)].into(),
            gateways: [].into(),
            binding: Binding::Namespace {
                path: namespaces[usize::from(number % NAMESPACES)].path(),
                interface: format!("eth{number}"),
            },
            options: Default::default(),
        };
        wanted.stations.insert((vni(200), mac), station);
        wanted.ports.insert(endpoint, port);
    }
    wanted
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    #[expect(clippy::disallowed_methods, reason = "it prints times")]
    let now = Instant::now;
    let start = now();
    let done = work();
    (done, now().duration_since(start))
}

/// The process's resident memory in bytes, after returning free heap memory to the kernel.
fn resident() -> usize {
    // SAFETY: it takes no pointer and may be called at any time.
    unsafe { libc::malloc_trim(0) };
    let text = std::fs::read_to_string("/proc/self/statm").expect("exists");
    let pages: usize = text.split(' ').nth(1).expect("a field").parse().expect("a number");
    pages
        * nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE)
            .expect("a known variable")
            .expect("a page size") as usize
}

/// Without batching, each map element would take at least one call.
#[test]
fn map_operations_are_batched() {
    let (a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let wanted = domain_with_stations(FEWER_STATIONS, &a, &b, &web);
    let calls = tracepoint("syscalls/sys_enter_bpf");
    let calls = a.with(move |_| Counter::of_this_thread(calls));
    let mut last = calls.count();
    let mut since = || {
        let before = std::mem::replace(&mut last, calls.count());
        last - before
    };
    assert_eq!(a.verify(), Vec::<&str>::new());
    // The baseline: calls that `verify` makes even without endpoints.
    let others = since();
    let operations = a.program(&wanted).operations;
    let written = since();
    assert_eq!(a.verify(), Vec::<&str>::new());
    let read = since().saturating_sub(others);
    a.remove("red");
    let removed = since();
    // Each endpoint has an FDB entry and a neighbour entry.
    assert!(operations >= 2 * FEWER_STATIONS as usize, "{operations}");
    assert!(written > 0, "the counter is not on the thread that writes");
    let most = operations / 10;
    for (what, calls) in [("written", written), ("read", read), ("removed", removed)] {
        assert!(calls < most, "{what}: {calls} calls for {operations} elements");
    }
}

#[test]
#[ignore = "prints times"]
fn many_endpoints_and_many_ports() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let few = domain("red", 100, &[&Workload::in_namespace("web", 1, &a, &web)], &a, &[&b]);
    a.program(&few);
    let before = resident();
    let wanted = domain_with_stations(STATIONS, &a, &b, &web);
    let ((), load) = timed(|| drop(a.apply_owned(wanted)));
    let memory = resident().saturating_sub(before);

    let mut wanted = domain_with_stations(STATIONS, &a, &b, &web);
    let (again, whole) = timed(|| a.apply(&wanted).operations);
    wanted.stations.clear();
    let changes: Vec<_> = (0..CHANGES)
        .map(|n| station_change(&wanted, STATIONS + n / 2, n % 2 == 0))
        .collect();
    let (operations, changed) = timed(|| changes.iter().map(|change| a.change(change).operations).sum::<usize>());
    assert!(operations >= changes.len(), "every change changes something");

    let namespaces: Vec<_> = (0..NAMESPACES).map(|_| Namespace::new("box")).collect();
    let crowd = domain_with_ports(&a, &b, &namespaces);
    let (applied, attach) = timed(|| a.program(&crowd));
    assert_eq!(applied.ports.len(), usize::from(PORTS));
    let (ready, attached_again) = timed(|| a.program(&crowd).operations);
    a.kill();
    let ((), open) = timed(|| a.open());
    let (_, first) = timed(|| a.program(&crowd));
    let seconds = |time: Duration| time.as_secs_f64();
    eprintln!(
        "{{\"endpoints\": {STATIONS}, \"load_seconds\": {:.3}, \"bytes_per_endpoint\": {}, \"apply_again_seconds\": {:.3}, \
         \"apply_again_operations\": {again}, \"change_milliseconds\": {:.3}, \"core_share_at_30_changes\": {:.4}, \
         \"ports\": {PORTS}, \"attach_seconds\": {:.3}, \"ports_again_seconds\": {:.3}, \"ports_again_operations\": {ready}, \
         \"open_seconds\": {:.3}, \"first_apply_seconds\": {:.3}}}",
        seconds(load),
        memory / STATIONS as usize,
        seconds(whole),
        seconds(changed) * 1000.0 / f64::from(CHANGES),
        seconds(changed) / f64::from(CHANGES) * 30.0,
        seconds(attach),
        seconds(attached_again),
        seconds(open),
        seconds(first),
    );
}
