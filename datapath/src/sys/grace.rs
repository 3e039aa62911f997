//! Waits for an RCU grace period, after which no running eBPF program can still use old map entries.

use std::thread;
use std::time::Duration;

use nix::libc;

/// `MEMBARRIER_CMD_GLOBAL`, which returns after a grace period, when every program that was running has finished.
const GLOBAL: libc::c_long = 1;
/// The fallback sleep, longer than any program runs. The kernel refuses the command on hosts with `nohz_full` CPUs.
const FALLBACK_SLEEP: Duration = Duration::from_millis(100);

/// Returns when every program that was running has ended.
pub(crate) fn wait() {
    // SAFETY: the call takes no pointers.
    if unsafe { libc::syscall(libc::SYS_membarrier, GLOBAL, 0, 0) } != 0 {
        thread::sleep(FALLBACK_SLEEP);
    }
}
