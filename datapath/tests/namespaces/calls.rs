//! Counts a thread's bpf(2) calls with a kernel tracepoint.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::FromRawFd as _;
use std::process::Command;

use nix::libc;

/// The first word of `perf_event_attr`: `PERF_TYPE_TRACEPOINT` and the size of the struct's first version.
const TRACEPOINT: u64 = 2 | 64 << 32;
/// `PERF_FLAG_FD_CLOEXEC`.
const CLOSE_ON_EXEC: libc::c_ulong = 8;

/// Returns a tracepoint's ID. Mounts tracefs in a temporary mount namespace, since the host may not have it mounted.
pub(crate) fn tracepoint(name: &str) -> u64 {
    let script = format!("mount -t tracefs tracefs /sys/kernel/tracing; cat /sys/kernel/tracing/events/{name}/id");
    let output = Command::new("unshare").args(["--mount", "sh", "-c", &script]).output();
    let text = String::from_utf8(output.expect("util-linux is installed").stdout).expect("a number");
    let number = text.trim().parse();
    number.unwrap_or_else(|e| panic!("the kernel has no tracepoint {name}: {e}: {text:?}"))
}

/// Counts the tracepoint hits of the thread that created it.
#[derive(Debug)]
pub(crate) struct Counter(File);

impl Counter {
    pub(crate) fn of_this_thread(tracepoint: u64) -> Self {
        let attributes = [TRACEPOINT, tracepoint, 0, 0, 0, 0, 0, 0];
        let (this_thread, any_cpu, no_group) = (0, -1, -1);
        // SAFETY: the attributes have the size that they declare and outlive the call, which only reads them.
        let counter = unsafe {
            libc::syscall(
                libc::SYS_perf_event_open,
                attributes.as_ptr(),
                this_thread,
                any_cpu,
                no_group,
                CLOSE_ON_EXEC,
            )
        };
        let counter = i32::try_from(counter).expect("a descriptor");
        assert!(counter >= 0, "perf_event_open: {}", std::io::Error::last_os_error());
        // SAFETY: the descriptor is open and has no other owner.
        Self(unsafe { File::from_raw_fd(counter) })
    }

    /// Hits since the counter was created.
    pub(crate) fn count(&self) -> usize {
        let mut bytes = [0; 8];
        (&self.0).read_exact(&mut bytes).expect("read the counter");
        usize::try_from(u64::from_ne_bytes(bytes)).expect("small count")
    }
}
