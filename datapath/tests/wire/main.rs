//! Tests the attached eBPF programs with traffic from the kernel's network stacks: two hosts in network namespaces on
//! one link, with workloads behind them. This covers what `BPF_PROG_TEST_RUN` cannot: actual redirects, GSO packets,
//! non-linear frames, and frames that it rejects. It also runs on the old kernels of `tests/kernels`.
//!
//! Needs root and iproute2. Without them each test prints SKIPPED, or fails if `CI` or `FABRIC_REQUIRE_PRIVILEGED` is
//! set.

#![expect(clippy::print_stdout, reason = "a test says what it does")]

mod capture;
mod counter;
mod device;
mod host;
mod identity;
mod linux_vtep;
mod namespace;
mod nested;
mod open_vswitch;
mod relay;
mod tables;
mod tap;
mod topology;
mod traffic;
mod tshark;
mod underlay;
mod workload;

mod bad_wire;
mod carriers;
mod container_router;
mod dissection;
mod forwarding;
mod gso;
mod interoperation;
mod multicast;
mod neighbours_on_hooks;
mod odd_frames;
mod other_kernels;
mod routed;
mod scale;
mod sizes;

/// Whether the running kernel's (major, minor) version is at least `series`.
fn kernel_is_at_least(series: (u32, u32)) -> bool {
    let name = nix::sys::utsname::uname().expect("uname cannot fail");
    let release = name.release().to_string_lossy().into_owned();
    let mut numbers = release.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= series
}
