//! Temporary network namespaces, and helpers to run commands in them.

use std::fs::File;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};

/// The timeout for waiting on a condition.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// A uniquely named network namespace, deleted on drop.
#[derive(Debug)]
pub(crate) struct Namespace {
    pub(crate) name: String,
}

impl Namespace {
    pub(crate) fn new(role: &str) -> Self {
        let name = unique(role);
        ip(&["netns", "add", &name]);
        let namespace = Self { name };
        // The addresses are unique, and duplicate address detection would take seconds.
        for which in ["all", "default"] {
            namespace.sysctl(&format!("net/ipv6/conf/{which}/accept_dad"), "0");
        }
        namespace.ip(&["link", "set", "lo", "up"]);
        namespace
    }

    /// Runs `ip` in the namespace.
    pub(crate) fn ip(&self, arguments: &[&str]) {
        ip(&[&["-n", &self.name], arguments].concat());
    }

    /// Builds a command that runs in the namespace.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(program);
        command
    }

    /// Runs a program in the namespace, asserts that it succeeds and returns its stdout.
    pub(crate) fn must(&self, program: &str, arguments: &[&str]) -> String {
        must(self.command(program).args(arguments))
    }

    /// Sets a sysctl in the namespace, by its path below `/proc/sys`.
    pub(crate) fn sysctl(&self, parameter: &str, value: &str) {
        self.run(|| {
            std::fs::write(format!("/proc/sys/{parameter}"), value)
                .unwrap_or_else(|error| panic!("{parameter}: {error}"));
        });
    }

    /// Waits until an interface that was set up can transmit: the kernel handles carrier changes asynchronously and
    /// drops packets until then. A tap whose carrier never changed stays in state UNKNOWN. A veth (`name@peer`) must
    /// reach UP.
    pub(crate) fn wait_until_up(&self, interface: &str) {
        eventually(&format!("{interface} is ready"), || {
            let shown = self.must("ip", &["-o", "link", "show", "dev", interface]);
            shown.contains("state UP") || shown.contains("state UNKNOWN") && !shown.contains('@')
        });
    }

    /// Runs `ethtool -K` on an interface.
    pub(crate) fn offload(&self, interface: &str, switches: &[&str]) {
        self.must("ethtool", &[&["-K", interface], switches].concat());
    }

    /// Runs `work` on a temporary thread in the namespace.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.name)).expect("the namespace exists");
        thread::scope(|scope| {
            let thread = scope.spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).expect("root may enter it");
                work()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub(crate) fn ifindex(&self, interface: &str) -> u32 {
        self.run(|| nix::net::if_::if_nametoindex(interface).expect("the interface exists"))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.name]).status();
    }
}

/// Returns a name that is unique among the tests running on this machine.
pub(crate) fn unique(role: &str) -> String {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    let number = COUNTER.fetch_add(1, Ordering::Relaxed);
    format!("ebpf{}-{number}-{role}", std::process::id())
}

/// Runs `ip` and asserts that it succeeds.
pub(crate) fn ip(arguments: &[&str]) {
    must(Command::new("ip").args(arguments));
}

/// Runs a command, asserts that it succeeds and returns its stdout.
pub(crate) fn must(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {error}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until a condition is true.
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    #[expect(clippy::disallowed_methods, reason = "a test's deadline")]
    let now = Instant::now;
    let end = now() + DEADLINE;
    while !condition() {
        assert!(now() < end, "{what}: not within {DEADLINE:?}");
        thread::park_timeout(Duration::from_millis(10));
    }
}

/// Returns whether root and iproute2 are available. If not, prints SKIPPED, or panics if privileged tests are required.
pub(crate) fn privileged() -> bool {
    let able = nix::unistd::geteuid().is_root() && Command::new("ip").arg("-V").output().is_ok();
    let must = ["CI", "FABRIC_REQUIRE_PRIVILEGED"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    assert!(able || !must, "wire tests need root and iproute2");
    if !able {
        eprintln!("SKIPPED: wire tests need root and iproute2");
    }
    able
}

/// A temporary bpffs mount, so that a test does not depend on one at /sys/fs/bpf.
pub(crate) struct Bpffs(tempfile::TempDir);

impl Bpffs {
    pub(crate) fn mount() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        mount(Some("bpf"), folder.path(), Some("bpf"), MsFlags::empty(), None::<&str>).expect("root may mount bpffs");
        Self(folder)
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        self.0.path()
    }
}

impl Drop for Bpffs {
    fn drop(&mut self) {
        umount2(self.path(), MntFlags::MNT_DETACH).expect("it was mounted");
    }
}
