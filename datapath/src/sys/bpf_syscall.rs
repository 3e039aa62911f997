//! The map commands of bpf(2).

use std::io;

use nix::libc;

/// Maximum number of elements per call, to keep each call short.
pub(super) const BATCH_MAX: usize = 4096;

/// Commands of bpf(2) (`enum bpf_cmd`).
pub(crate) const LOOKUP: libc::c_long = 1;
pub(crate) const UPDATE: libc::c_long = 2;
pub(super) const DELETE: libc::c_long = 3;
pub(crate) const NEXT_KEY: libc::c_long = 4;
pub(super) const LOOKUP_BATCH: libc::c_long = 24;
pub(super) const UPDATE_BATCH: libc::c_long = 26;
pub(super) const DELETE_BATCH: libc::c_long = 27;

/// `union bpf_attr` for the single-element commands.
#[repr(C)]
pub(crate) struct Element {
    pub(crate) map: u32,
    pub(crate) zero: u32,
    pub(crate) key: u64,
    /// The value, or the next key for `NEXT_KEY`.
    pub(crate) value: u64,
    pub(crate) flags: u64,
}

/// `union bpf_attr` for the batch commands.
#[repr(C)]
#[derive(Default)]
pub(super) struct Batch {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) keys: u64,
    pub(super) values: u64,
    pub(super) count: u32,
    pub(super) map: u32,
    pub(super) element_flags: u64,
    pub(super) flags: u64,
}

/// # Safety
/// `attributes` must match `command`, and its pointers must be valid for the map's key and value sizes.
pub(crate) unsafe fn bpf<A>(command: libc::c_long, attributes: &mut A) -> io::Result<()> {
    // SAFETY: guaranteed by the caller.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(attributes), size_of::<A>()) };
    if done < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
