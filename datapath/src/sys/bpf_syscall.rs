//! The commands of bpf(2) that aya lacks.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::libc;

/// Maximum number of elements per call, to keep each call short.
pub(super) const BATCH_MAX: usize = 4096;

/// Commands of bpf(2) (`enum bpf_cmd`).
pub(crate) const LOOKUP: libc::c_long = 1;
pub(crate) const UPDATE: libc::c_long = 2;
pub(super) const DELETE: libc::c_long = 3;
pub(crate) const NEXT_KEY: libc::c_long = 4;
const OBJ_GET: libc::c_long = 7;
const OBJ_GET_INFO: libc::c_long = 15;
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
    unsafe { call(command, attributes) }.map(drop)
}

/// # Safety
/// As for [`bpf`].
unsafe fn call<A>(command: libc::c_long, attributes: &mut A) -> io::Result<i32> {
    // SAFETY: guaranteed by the caller.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(attributes), size_of::<A>()) };
    if done < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(done as i32)
}

/// The interface that a pinned tcx link is attached to, or 0 if it is detached. aya does not expose it.
pub(crate) fn tcx_interface(pin: &Path) -> io::Result<u32> {
    /// `union bpf_attr` for `OBJ_GET`.
    #[repr(C)]
    struct Open {
        path: u64,
    }
    /// `union bpf_attr` for `OBJ_GET_INFO`.
    #[repr(C)]
    struct Query {
        object: u32,
        length: u32,
        info: u64,
    }
    /// The start of `struct bpf_link_info` for a tcx link.
    #[repr(C)]
    #[derive(Default)]
    struct LinkInfo {
        common: [u32; 4],
        ifindex: u32,
    }

    let path = CString::new(pin.as_os_str().as_bytes())?;
    let mut open = Open {
        path: path.as_ptr() as u64,
    };
    // SAFETY: the path outlives the call, which returns a new descriptor.
    let link = unsafe { OwnedFd::from_raw_fd(call(OBJ_GET, &mut open)?) };
    let mut info = LinkInfo::default();
    let mut query = Query {
        object: link.as_raw_fd().cast_unsigned(),
        length: size_of::<LinkInfo>() as u32,
        info: (&raw mut info) as u64,
    };
    // SAFETY: the kernel writes at most `length` bytes to `info`.
    unsafe { bpf(OBJ_GET_INFO, &mut query) }?;
    Ok(info.ifindex)
}
