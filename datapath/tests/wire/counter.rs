//! A third-party tc program that counts packets and passes them on. It is assembled from raw instructions (RFC 9669),
//! so it shares no code with Fabric's programs.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::path::Path;

use aya::programs::LinkOrder;
use aya::programs::tc::{NlOptions, SchedClassifier, TcAttachOptions, TcAttachType, qdisc_add_clsact};
use nix::libc;

use crate::rig::bpffs::Bpffs;
use crate::rig::namespace::Namespace;

const MAP_CREATE: i64 = 0;
const MAP_LOOKUP: i64 = 1;
const PROGRAM_LOAD: i64 = 5;
const PIN: i64 = 6;
/// `BPF_MAP_TYPE_ARRAY`, `BPF_PROG_TYPE_SCHED_CLS`.
const ARRAY: u32 = 2;
const CLASSIFIER: u32 = 3;

/// The program's position on the hook.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Place {
    /// A clsact filter with this priority.
    Filter(u16),
    /// `First` and `Last` are relative to all tcx links (Linux 6.6).
    First,
    Last,
}

/// A packet counter that is attached to an interface until dropped.
#[derive(Debug)]
pub(crate) struct Counter {
    map: OwnedFd,
    /// Holds the link.
    _program: SchedClassifier,
}

impl Counter {
    /// Attaches a counter to an interface's ingress.
    pub(crate) fn attached(namespace: &Namespace, interface: &str, place: Place) -> Self {
        let map = create_array();
        let program = load_counter_program(&map);
        let bpffs = Bpffs::mount();
        let pin = bpffs.path().join("counter");
        pin_program(&program, &pin);
        let mut program = SchedClassifier::from_pin(&pin).expect("it was pinned");
        namespace.enter(|| {
            // Fails harmlessly if the qdisc already exists.
            let _ = qdisc_add_clsact(interface);
            let options = match place {
                Place::Filter(priority) => TcAttachOptions::Netlink(NlOptions {
                    priority,
                    ..NlOptions::default()
                }),
                Place::First => TcAttachOptions::TcxOrder(LinkOrder::first()),
                Place::Last => TcAttachOptions::TcxOrder(LinkOrder::last()),
            };
            program
                .attach_with_options(interface, TcAttachType::Ingress, options)
                .unwrap_or_else(|error| panic!("{interface} {place:?}: {error:?}"));
        });
        Self { map, _program: program }
    }

    /// The number of packets counted.
    pub(crate) fn count(&self) -> u64 {
        let (key, mut value) = (0_u32, 0_u64);
        let attributes = Lookup {
            map: self.map.as_raw_fd(),
            zero: 0,
            key: &raw const key as u64,
            value: &raw mut value as u64,
            flags: 0,
        };
        bpf(MAP_LOOKUP, &attributes).expect("the entry is there");
        value
    }
}

/// This and the following structs are the per-command variants of `union bpf_attr`.
#[repr(C)]
struct Create {
    kind: u32,
    key_size: u32,
    value_size: u32,
    entries: u32,
}

#[repr(C)]
struct Lookup {
    map: i32,
    zero: u32,
    key: u64,
    value: u64,
    flags: u64,
}

#[repr(C)]
struct Load {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
}

#[repr(C)]
struct Pin {
    path: u64,
    program: i32,
    flags: u32,
}

/// Calls bpf(2). The kernel treats the fields beyond `T` as zero.
fn bpf<T>(command: i64, attributes: &T) -> io::Result<i32> {
    // SAFETY: the attributes have this size, and they and everything that they point to outlive the call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, &raw const *attributes, size_of::<T>()) };
    i32::try_from(result)
        .ok()
        .filter(|result| *result >= 0)
        .ok_or_else(io::Error::last_os_error)
}

fn create_array() -> OwnedFd {
    let attributes = Create {
        kind: ARRAY,
        key_size: 4,
        value_size: 8,
        entries: 1,
    };
    let map = bpf(MAP_CREATE, &attributes).expect("root may make maps");
    // SAFETY: the descriptor is open and has no other owner.
    unsafe { OwnedFd::from_raw_fd(map) }
}

/// One instruction: operation, destination | source << 4, offset, immediate.
fn instruction(operation: u8, registers: u8, offset: i16, immediate: i32) -> u64 {
    let [low, high] = offset.to_le_bytes();
    let [a, b, c, d] = immediate.to_le_bytes();
    u64::from_le_bytes([operation, registers, low, high, a, b, c, d])
}

/// Loads a program that increments the map's entry and returns -1 (`TC_ACT_UNSPEC`), so the next program runs.
fn load_counter_program(map: &OwnedFd) -> OwnedFd {
    let instructions = [
        instruction(0x62, 0x0a, -4, 0),              // *(u32 *)(r10 - 4) = 0
        instruction(0xbf, 0xa2, 0, 0),               // r2 = r10
        instruction(0x07, 0x02, 0, -4),              // r2 += -4
        instruction(0x18, 0x11, 0, map.as_raw_fd()), // r1 = map
        instruction(0, 0, 0, 0),                     //
        instruction(0x85, 0, 0, 1),                  // r0 = bpf_map_lookup_elem(r1, r2)
        instruction(0x15, 0x00, 2, 0),               // if r0 == 0 goto +2
        instruction(0xb7, 0x01, 0, 1),               // r1 = 1
        instruction(0xdb, 0x10, 0, 0),               // lock *(u64 *)r0 += r1
        instruction(0xb7, 0x00, 0, -1),              // r0 = -1
        instruction(0x95, 0, 0, 0),                  // exit
    ];
    let license = c"GPL";
    let attributes = Load {
        kind: CLASSIFIER,
        count: u32::try_from(instructions.len()).expect("small count"),
        instructions: instructions.as_ptr() as u64,
        license: license.as_ptr() as u64,
    };
    let program = bpf(PROGRAM_LOAD, &attributes).expect("the verifier accepts the program");
    // SAFETY: the descriptor is open and has no other owner.
    unsafe { OwnedFd::from_raw_fd(program) }
}

fn pin_program(program: &OwnedFd, pin: &Path) {
    let path = CString::new(pin.as_os_str().as_encoded_bytes()).expect("no NUL in the path");
    let attributes = Pin {
        path: path.as_ptr() as u64,
        program: program.as_raw_fd(),
        flags: 0,
    };
    bpf(PIN, &attributes).unwrap_or_else(|error| panic!("{}: {error}", pin.display()));
}
