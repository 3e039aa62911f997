//! eBPF functions on the path between workloads: loading, swapping and removal under traffic, validation, and recovery
//! after a daemon restart.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use datapath::object::FUNCTIONS;
use datapath::{FailMode, FunctionHook, LoadedFunction};
use overlay::object::domain::DefaultPolicy;

use crate::lab::{Host, dropped, two_hosts};
use crate::rig::namespace::{DEADLINE, Namespace, eventually};
use crate::wanted::{Workload, domain, label};

/// A temporary copy of a function's object file, deleted on drop.
pub(crate) struct Object(PathBuf);

impl Object {
    pub(crate) fn new(name: &str) -> Self {
        let (_, bytes) = FUNCTIONS.iter().find(|(known, _)| *known == name).expect("a function");
        Self::of(name, bytes)
    }

    fn of(name: &str, bytes: &[u8]) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("fabric-{}-{number}-{name}", std::process::id()));
        std::fs::write(&path, bytes).expect("it can be written");
        Self(path)
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Loads a function into the domain `red_domain`. Returns its position in the chain, or the error message.
pub(crate) fn load(host: &Host, name: &'static str, hook: FunctionHook, object: &Object) -> Result<u32, String> {
    let path = object.0.clone();
    host.with(move |datapath| {
        let loaded = datapath.load_function(&label("red"), &label(name), hook, &path, FailMode::Closed);
        loaded
            .map(|function| function.position)
            .map_err(|error| error.to_string())
    })
}

pub(crate) fn remove(host: &Host, name: &'static str) -> Result<(), String> {
    host.with(move |datapath| {
        let removed = datapath.remove_function(&label("red"), &label(name));
        removed.map_err(|error| error.to_string())
    })
}

pub(crate) fn functions(host: &Host) -> Vec<LoadedFunction> {
    host.with(|datapath| datapath.functions().expect("they can be read"))
}

/// The functions' names, in call order.
fn names(host: &Host) -> Vec<String> {
    functions(host)
        .iter()
        .map(|function| function.name.to_string())
        .collect()
}

/// Two hosts with a workload each.
pub(crate) fn red_domain() -> (Host, Host, Namespace, Namespace) {
    let (a, b) = two_hosts(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let workloads = [
        Workload::in_namespace("web", 1, &a, &web),
        Workload::in_namespace("db", 2, &b, &db),
    ];
    a.program(&domain("red", 100, &workloads.each_ref(), &a, &[&b]));
    b.program(&domain("red", 100, &workloads.each_ref(), &b, &[&a]));
    assert!(web.pings("10.0.0.2", 56));
    (a, b, web, db)
}

/// Sends numbered datagrams between two workloads, one at a time, and stops at the first loss.
struct Stream {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    thread: JoinHandle<u64>,
}

impl Stream {
    fn start(from: &Namespace, to: &Namespace, address: &'static str) -> Self {
        let (stop, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let receiver = to
            .thread(async move || {
                let socket = UdpSocket::bind((address, 7000)).expect("a socket");
                socket.set_read_timeout(Some(DEADLINE)).expect("a time");
                socket
            })
            .join()
            .expect("thread panicked");
        let (stops, count) = (stop.clone(), sent.clone());
        let thread = from.thread(async move || {
            let sender = UdpSocket::bind(("0.0.0.0", 0)).expect("a socket");
            sender.connect((address, 7000)).expect("connect");
            let (mut lost, mut number) = (0, 0_u64);
            while !stops.load(Ordering::Relaxed) {
                number += 1;
                sender.send(&number.to_be_bytes()).expect("send");
                let mut bytes = [0; 8];
                match receiver.recv(&mut bytes) {
                    Ok(8) if u64::from_be_bytes(bytes) == number => {}
                    other => {
                        eprintln!("number {number}: {other:?}");
                        lost += 1;
                        break;
                    }
                }
                count.store(number, Ordering::Relaxed);
            }
            lost
        });
        Self { stop, sent, thread }
    }

    /// Waits until 20 more datagrams have arrived.
    fn wait_for_progress(&self) {
        let before = self.sent.load(Ordering::Relaxed);
        eventually("datagrams pass", || self.sent.load(Ordering::Relaxed) > before + 20);
    }

    /// Stops the stream and returns the number of lost datagrams.
    fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("thread panicked")
    }
}

#[test]
fn functions_are_swapped_and_removed_without_packet_loss() {
    let (a, b, web, db) = red_domain();
    let objects = ["pass", "pass.o", "count", "count.o"].map(Object::new);
    let stream = Stream::start(&web, &db, "10.0.0.2");
    for host in [&a, &b] {
        for hook in [FunctionHook::Packet, FunctionHook::Flow] {
            for (position, name) in (0..).zip(["one", "two", "three"]) {
                assert_eq!(load(host, name, hook, &objects[0]), Ok(position));
                stream.wait_for_progress();
            }
            for round in 0..20 {
                let object = &objects[round % objects.len()];
                assert_eq!(load(host, "two", hook, object), Ok(1), "a swap keeps the position");
            }
            stream.wait_for_progress();
            assert_eq!(names(host), ["one", "two", "three"]);
            for (gone, left) in [("one", &["two", "three"][..]), ("three", &["two"]), ("two", &[])] {
                remove(host, gone).expect("exists");
                assert_eq!(names(host), left);
                stream.wait_for_progress();
            }
        }
    }
    assert_eq!(stream.end(), 0, "datagrams were lost");
    for host in [&a, &b] {
        assert_eq!((dropped(host, "function"), dropped(host, "function_failed")), (0, 0));
    }
}

#[test]
fn functions_survive_restart_and_domain_removal_but_not_purge() {
    let (mut a, b, web, db) = red_domain();
    let (pass, drop) = (Object::new("pass.o"), Object::new("drop"));
    load(&a, "first", FunctionHook::Flow, &pass).expect("valid function");
    load(&a, "second", FunctionHook::Packet, &drop).expect("valid function");
    let before = functions(&a);
    let is_refused = |host: &Host| {
        let count = dropped(host, "function");
        assert!(!web.pings("10.0.0.2", 56));
        assert!(dropped(host, "function") > count);
    };
    is_refused(&a);
    a.kill();
    assert!(!web.pings("10.0.0.2", 56), "the function runs without a daemon");
    a.open();
    assert_eq!(functions(&a), before);
    let workloads = [
        Workload::in_namespace("web", 1, &a, &web),
        Workload::in_namespace("db", 2, &b, &db),
    ];
    let wanted = domain("red", 100, &workloads.each_ref(), &a, &[&b]);
    a.program(&wanted);
    is_refused(&a);
    // Remove the domain from this host and apply it again.
    a.remove("red");
    assert_eq!(functions(&a), before);
    a.program(&wanted);
    is_refused(&a);
    remove(&a, "second").expect("exists");
    eventually("traffic passes after the removal", || web.pings("10.0.0.2", 56));
    load(&a, "second", FunctionHook::Packet, &drop).expect("valid function");
    a.kill();
    a.purge();
    assert!(!a.pins().exists());
    a.open();
    assert_eq!(functions(&a), []);
    a.program(&wanted);
    eventually("traffic passes after the purge", || web.pings("10.0.0.2", 56));
}

#[test]
fn functions_do_not_bypass_policy() {
    let (a, b, web, db) = red_domain();
    let pass = Object::new("pass");
    for host in [&a, &b] {
        load(host, "all", FunctionHook::Flow, &pass).expect("valid function");
        load(host, "each", FunctionHook::Packet, &pass).expect("valid function");
    }
    assert!(web.pings("10.0.0.2", 56));
    let workloads = [
        Workload::in_namespace("web", 1, &a, &web),
        Workload::in_namespace("db", 2, &b, &db),
    ];
    let mut wanted = domain("red", 100, &workloads.each_ref(), &b, &[&a]);
    wanted.default_policy = DefaultPolicy::Deny;
    b.program(&wanted);
    assert!(!web.pings("10.0.0.2", 56));
    assert!(dropped(&b, "policy") > 0);
}

#[test]
fn invalid_functions_are_rejected_with_a_reason() {
    let (a, _b, web, _db) = red_domain();
    let (_, pass) = FUNCTIONS
        .iter()
        .find(|(name, _)| *name == "pass.o")
        .expect("a function");
    let mut nameless = pass.to_vec();
    let section = b"\0license\0";
    for at in 0..nameless.len() - section.len() {
        if nameless[at..].starts_with(section) {
            nameless[at + 1] = b'x';
        }
    }
    for (object, expected) in [
        (Object::new("write.o"), "writes packets"),
        (Object::new("store.o"), "the kernel's helper 9,"),
        (Object::new("redirect.o"), "the kernel's helper 23,"),
        (Object::new("call.o"), "its map PROGRAMS has an unsupported type"),
        (Object::new("pin.o"), "its map FLOWS is pinned"),
        (Object::new("large.o"), "the memory of its maps"),
        (Object::of("text", b"not an object"), "is not a valid function"),
        (Object::of("part", &pass[..pass.len() / 2]), "is not a valid function"),
        (Object::of("nameless", &nameless), "declares no licence"),
        (Object(std::env::temp_dir().join("fabric-no-such-file")), "cannot read"),
    ] {
        for hook in [FunctionHook::Flow, FunctionHook::Packet] {
            let refused = load(&a, "spoof", hook, &object).expect_err(expected);
            assert!(refused.contains(expected), "{refused}");
        }
    }
    assert_eq!(functions(&a), []);
    let pass = Object::new("pass.o");
    assert!(
        remove(&a, "spoof")
            .expect_err("no such function")
            .contains("has no function spoof")
    );
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        load(&a, name, FunctionHook::Packet, &pass).expect("not full");
    }
    let full = load(&a, "i", FunctionHook::Packet, &pass).expect_err("the hook is full");
    assert!(full.contains("eight functions"), "{full}");
    let other = load(&a, "a", FunctionHook::Flow, &pass).expect_err("the name is in use at the other hook");
    assert!(other.contains("at the other hook"), "{other}");
    let unknown = a.with(move |datapath| {
        let path = pass.0.clone();
        let loaded = datapath.load_function(&label("blue"), &label("a"), FunctionHook::Flow, &path, FailMode::Open);
        loaded.map(|_| ()).map_err(|error| error.to_string())
    });
    assert!(
        unknown
            .expect_err("the domain is not on this host")
            .contains("the domain blue is not active")
    );
    assert_eq!(names(&a), ["a", "b", "c", "d", "e", "f", "g", "h"]);
    assert!(web.pings("10.0.0.2", 56), "traffic passes eight functions");
}

#[test]
fn loader_survives_corrupt_object_files() {
    let (a, _b, web, _db) = red_domain();
    for name in ["count", "count.o"] {
        let (_, whole) = FUNCTIONS.iter().find(|(known, _)| *known == name).expect("a function");
        let mut state = 0x2545_f491_4f6c_dd1d_u64;
        for _ in 0..300 {
            let mut bytes = whole.to_vec();
            for _ in 0..4 {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                let at = usize::try_from(state >> 8).unwrap_or(0) % bytes.len();
                bytes[at] = state.to_be_bytes()[0];
            }
            // A corrupted file may still be valid. The test only requires that loading returns.
            let _ = load(&a, "damaged", FunctionHook::Packet, &Object::of("damaged", &bytes));
        }
    }
    if names(&a).contains(&"damaged".to_owned()) {
        remove(&a, "damaged").expect("exists");
    }
    assert!(web.pings("10.0.0.2", 56));
}
