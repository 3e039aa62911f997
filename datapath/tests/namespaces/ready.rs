//! A port reported as programmed forwards immediately, even while the kernel is busy with other interfaces.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use crate::lab::two_hosts;
use crate::rig::namespace::Namespace;
use crate::wanted::{Workload, domain};

const ROUNDS: u8 = 50;
const PAIRS: u32 = 150;

/// Creates and deletes namespaces full of interfaces until dropped. This causes more link events than the kernel
/// handles in one batch (100 in Linux 6.18), which delays the rest by up to a second.
struct LinkChurn {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl LinkChurn {
    fn new() -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            while !until.load(Ordering::Relaxed) {
                let one = Namespace::new("busy");
                let pairs: String = (0..PAIRS)
                    .map(|n| format!("link add a{n} up type veth peer name b{n}\nlink set b{n} up\n"))
                    .collect();
                one.run_with_stdin("ip -batch -", &pairs);
            }
        });
        Self {
            stopped: over,
            thread: Some(thread),
        }
    }
}

impl Drop for LinkChurn {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        // A panicking thread has already printed its message.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Opens one TCP connection.
fn connects(from: &Namespace, to: &Namespace, address: &'static str) {
    let address: SocketAddr = address.parse().expect("an address");
    let listener = to.thread(async move || TcpListener::bind(address).expect("bind"));
    let listener = listener.join().expect("thread panicked");
    let stream = from.thread(async move || TcpStream::connect(address).expect("connect"));
    drop(stream.join().expect("thread panicked"));
    drop(listener);
}

#[test]
fn first_syn_after_attach_is_answered() {
    let (a, b) = two_hosts(true, false);
    let far = Namespace::new("far");
    let peer = Workload::in_namespace("far", 3, &b, &far);
    let _bustle = LinkChurn::new();
    for round in 0..ROUNDS {
        let web = Namespace::new("web");
        let workloads = [&Workload::in_namespace("web", 1, &a, &web), &peer];
        b.program(&domain("red", 100, &workloads, &b, &[&a]));
        a.program(&domain("red", 100, &workloads, &a, &[&b]));
        connects(&web, &far, "10.0.0.3:80");
        let again = [web.syn_retransmits(), web.tcp_retransmits()];
        assert_eq!(again, [0, 0], "round {round}: {:?} {:?}", a.drops(), b.drops());
        a.program(&domain("red", 100, &workloads[1..], &a, &[&b]));
    }
}
