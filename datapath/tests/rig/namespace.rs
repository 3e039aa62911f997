//! Uniquely named network namespaces that are deleted on drop, and helpers to run commands in them.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};

/// The timeout for waiting on a condition.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// Returns an ID that is unique among the tests running on this machine.
pub(crate) fn unique() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A command from a line of words.
fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a program"));
    command.args(words);
    command
}

/// Runs a command to completion.
pub(crate) fn run(line: &str) -> Output {
    command(line).output().unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Runs a command, asserts that it succeeds and returns its stdout.
pub(crate) fn must(line: &str) -> String {
    stdout_of(&mut command(line))
}

/// Like [`must`], for arguments that may contain spaces.
pub(crate) fn stdout_of(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until a condition is true.
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    #[expect(clippy::disallowed_methods, reason = "a test's deadline")]
    let now = Instant::now;
    let end = now() + DEADLINE;
    while !condition() {
        assert!(now() < end, "{what}: not within {DEADLINE:?}");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

/// A network namespace of a test.
#[derive(Debug)]
pub(crate) struct Namespace {
    pub(crate) name: String,
    /// Another owner deletes the namespace, so `drop` does not.
    is_borrowed: bool,
}

impl Namespace {
    pub(crate) fn new(role: &str) -> Self {
        Self::named(format!("host{}-{role}", unique()))
    }

    /// Creates a namespace whose addresses can be used at once, because it skips duplicate address detection.
    pub(crate) fn without_dad(role: &str) -> Self {
        let namespace = Self::new(role);
        for which in ["all", "default"] {
            namespace.sysctl(&format!("net/ipv6/conf/{which}/accept_dad"), "0");
        }
        namespace.must("ip link set lo up");
        namespace
    }

    /// Creates a namespace with a given name, e.g. to replace a deleted one.
    pub(crate) fn named(name: String) -> Self {
        super::require_root();
        let namespace = Self {
            name,
            is_borrowed: false,
        };
        must(&format!("ip netns add {}", namespace.name));
        namespace
    }

    /// Refers to an existing namespace without owning it.
    pub(crate) fn borrowed(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            is_borrowed: true,
        }
    }

    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.name)
    }

    /// Runs a command in the namespace.
    pub(crate) fn run(&self, line: &str) -> Output {
        run(&self.inside(line))
    }

    /// Runs a command in the namespace, asserts that it succeeds and returns its stdout.
    pub(crate) fn must(&self, line: &str) -> String {
        must(&self.inside(line))
    }

    /// Runs a command in the namespace with `input` on stdin, and asserts that it succeeds.
    pub(crate) fn run_with_stdin(&self, line: &str, input: &str) {
        let child = self.command(line).stdin(Stdio::piped()).spawn();
        let mut child = child.unwrap_or_else(|e| panic!("{line}: {e}"));
        let fed = child.stdin.take().expect("piped").write_all(input.as_bytes());
        let status = child.wait().expect("wait");
        assert!(status.success() && fed.is_ok(), "{line}: {status} {fed:?}");
    }

    pub(crate) fn inside(&self, line: &str) -> String {
        format!("nsenter --net=/run/netns/{} {line}", self.name)
    }

    /// Builds a command that runs in the namespace.
    pub(crate) fn command(&self, line: &str) -> Command {
        command(&self.inside(line))
    }

    /// Sets a sysctl in the namespace, by its path below `/proc/sys`.
    pub(crate) fn sysctl(&self, parameter: &str, value: &str) {
        let written = self.enter(|| std::fs::write(format!("/proc/sys/{parameter}"), value));
        written.unwrap_or_else(|error| panic!("{parameter}: {error}"));
    }

    /// Waits until an interface that was set up can transmit: the kernel handles carrier changes asynchronously and
    /// drops packets until then. A tap whose carrier never changed stays in state UNKNOWN. A veth (`name@peer`) must
    /// reach UP. Its IPv6 addresses receive only once a kernel worker has added their local routes.
    pub(crate) fn wait_until_up(&self, interface: &str) {
        eventually(&format!("{interface} is ready"), || {
            let shown = self.must(&format!("ip -o link show dev {interface}"));
            shown.contains("state UP") || shown.contains("state UNKNOWN") && !shown.contains('@')
        });
        eventually(&format!("the IPv6 addresses of {interface} are ready"), || {
            let count = |command: &str| {
                self.must(&format!("ip -6 -o {command} dev {interface}"))
                    .lines()
                    .count()
            };
            count("route show table local type local") >= count("address show")
        });
    }

    /// Runs `ethtool -K` on an interface.
    pub(crate) fn offload(&self, interface: &str, switches: &[&str]) {
        self.must(&format!("ethtool -K {interface} {}", switches.join(" ")));
    }

    /// Runs `work` on a temporary thread in the namespace.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(self.path()).expect("the namespace exists");
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).expect("root may enter it");
                work()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub(crate) fn ifindex(&self, interface: &str) -> u32 {
        self.enter(|| nix::net::if_::if_nametoindex(interface).expect("the interface exists"))
    }

    /// Returns whether one ping with `size` bytes of payload is answered.
    pub(crate) fn pings(&self, to: &str, size: u16) -> bool {
        self.run(&format!("ping -n -c 1 -W 3 -s {size} {to}")).status.success()
    }

    /// The number of SYN retransmissions.
    pub(crate) fn syn_retransmits(&self) -> u64 {
        self.counter("netstat", "TcpExt:", "TCPSynRetrans")
    }

    /// The number of TCP segment retransmissions.
    pub(crate) fn tcp_retransmits(&self) -> u64 {
        self.counter("snmp", "Tcp:", "RetransSegs")
    }

    /// The IPv4 fragments that the namespace has created.
    pub(crate) fn ipv4_fragments(&self) -> u64 {
        self.counter("snmp", "Ip:", "FragCreates")
    }

    /// Reads a counter from a `/proc/net` file that has a row of names and a row of values, both starting with `row`.
    fn counter(&self, file: &str, row: &str, name: &str) -> u64 {
        let text = self.must(&format!("cat /proc/net/{file}"));
        let mut rows = text
            .lines()
            .filter(|line| line.starts_with(row))
            .map(str::split_whitespace);
        let (names, values) = (rows.next().expect("names"), rows.next().expect("values"));
        let mut pairs = names.zip(values);
        let (_, value) = pairs.find(|(found, _)| *found == name).expect("the counter");
        value.parse().expect("a number")
    }

    pub(crate) fn has_link(&self, name: &str) -> bool {
        self.run(&format!("ip link show {name}")).status.success()
    }

    /// Spawns a thread with a Tokio runtime in this namespace.
    pub(crate) fn thread<T: Send + 'static>(&self, work: impl AsyncFnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        let file = File::open(self.path()).expect("the namespace is there");
        std::thread::spawn(move || {
            setns(file, CloneFlags::CLONE_NEWNET).expect("enter the namespace");
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(work())
        })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if !self.is_borrowed {
            run(&format!("ip netns del {}", self.name));
        }
    }
}
