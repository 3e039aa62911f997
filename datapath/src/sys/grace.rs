//! Waiting until no packet is on its way that saw what was before.

use std::thread;
use std::time::Duration;

use nix::libc;

/// `MEMBARRIER_CMD_GLOBAL`: returns when every CPU has passed what the kernel calls a grace period, and so has every
/// program that ran when it was called.
const GLOBAL: libc::c_long = 1;
/// Longer than any program runs. The kernel refuses to tell on hosts with CPUs that have no tick (`nohz_full`).
const UNTOLD: Duration = Duration::from_millis(100);

/// Returns when every program that was running has ended.
pub(crate) fn wait() {
    // SAFETY: no pointers.
    if unsafe { libc::syscall(libc::SYS_membarrier, GLOBAL, 0, 0) } != 0 {
        thread::sleep(UNTOLD);
    }
}
