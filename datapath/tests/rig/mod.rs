//! What the packet, wire and namespace tests share: network namespaces, taps, packet sockets, maps and a bpffs mount.

pub(crate) mod bpffs;
pub(crate) mod capture;
pub(crate) mod maps;
pub(crate) mod namespace;
pub(crate) mod tap;

/// Whether the running kernel's (major, minor) version is at least `series`.
pub(crate) fn kernel_is_at_least(series: (u32, u32)) -> bool {
    let name = nix::sys::utsname::uname().expect("uname cannot fail");
    let release = name.release().to_string_lossy().into_owned();
    let mut numbers = release.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= series
}

/// Fails a test that runs without root. `tests/run.sh` then skips the whole suite instead.
pub(crate) fn require_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
}
