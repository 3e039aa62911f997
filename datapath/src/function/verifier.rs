//! Loads functions directly through bpf(2). aya takes the program type from the ELF file, but a function must be
//! verified as two types. A loaded program lives as long as a descriptor or a map slot references it.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

use aya::maps::MapError;
use aya_obj::generated::bpf_insn;
use nix::libc;

use super::instructions;
use crate::bpf::object;
use crate::error::Error;

/// Commands of bpf(2) (`enum bpf_cmd`).
const UPDATE: libc::c_long = 2;
const PROGRAM_LOAD: libc::c_long = 5;
const TEST_RUN: libc::c_long = 10;
const BTF_LOAD: libc::c_long = 18;
const PROGRAM_BY_ID: libc::c_long = 13;
/// Size of the verifier log buffer.
const LOG_SIZE: usize = 1 << 20;
/// Number of lines to show from the end of the log, where the error is.
const LOG_LINES: usize = 4;
/// The type in [`static_function_btf`].
const STATIC_FUNCTION: u32 = 3;

/// Program types (`enum bpf_prog_type`).
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// A tc classifier, like the program that calls functions. It may write to packets.
    Classifier = 3,
    /// `BPF_PROG_TYPE_LWT_IN`, which has the same view of packets but may not write to them.
    ReadOnly = 10,
}

/// A loaded program.
#[derive(Debug)]
pub(super) struct Program {
    descriptor: OwnedFd,
    /// First bytes of the SHA-256 of its file.
    pub(super) digest: [u8; 16],
}

impl Program {
    pub(super) fn new(descriptor: OwnedFd, digest: [u8; 16]) -> Self {
        Self { descriptor, digest }
    }

    /// The file descriptor, as written into a program array.
    pub(super) fn fd(&self) -> u32 {
        self.descriptor.as_raw_fd().cast_unsigned()
    }
}

/// The leading fields of `union bpf_attr` for `BPF_PROG_LOAD`.
#[repr(C)]
struct Load {
    kind: u32,
    count: u32,
    instructions: u64,
    licence: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
    ifindex: u32,
    attach_type: u32,
    btf: u32,
    function_size: u32,
    functions: u64,
    function_count: u32,
    zero: u32,
}

/// Loads a program, or returns the verifier's message. `source` maps an instruction index to its source line.
pub(super) fn load(
    kind: Kind,
    instructions: &[bpf_insn],
    licence: &CStr,
    source: impl Fn(u32) -> Option<String>,
) -> Result<OwnedFd, String> {
    match load_with(kind, instructions, licence, &mut []) {
        Ok(descriptor) => return Ok(descriptor),
        Err(e) if e.raw_os_error() == Some(libc::EPERM) => return Err(e.to_string()),
        Err(_) => {}
    }
    let mut log = vec![0; LOG_SIZE];
    load_with(kind, instructions, licence, &mut log).map_err(|error| error_message(&error, &log, source))
}

fn load_with(kind: Kind, instructions: &[bpf_insn], licence: &CStr, log: &mut [u8]) -> io::Result<OwnedFd> {
    let mut name = [0; 16];
    name.iter_mut()
        .zip(b"fabric_function")
        .for_each(|(to, byte)| *to = *byte);
    let btf = static_function_btf()?;
    let functions: Vec<[u32; 2]> = instructions::subprograms(instructions)
        .into_iter()
        .map(|start| [start, STATIC_FUNCTION])
        .collect();
    let mut load = Load {
        kind: kind as u32,
        count: u32::try_from(instructions.len()).unwrap_or(u32::MAX),
        instructions: instructions.as_ptr() as u64,
        licence: licence.as_ptr() as u64,
        log_level: u32::from(!log.is_empty()),
        log_size: u32::try_from(log.len()).unwrap_or(0),
        log: if log.is_empty() { 0 } else { log.as_mut_ptr() as u64 },
        kernel_version: 0,
        flags: 0,
        name,
        ifindex: 0,
        attach_type: 0,
        btf: btf.as_raw_fd().cast_unsigned(),
        function_size: size_of::<[u32; 2]>() as u32,
        functions: functions.as_ptr() as u64,
        function_count: functions.len() as u32,
        zero: 0,
    };
    // SAFETY: the instructions, licence, function info and log buffer have the given sizes and outlive the call.
    let ask = || unsafe { bpf(PROGRAM_LOAD, &mut load) };
    let descriptor = object::retry_verifier(ask, |error| error.raw_os_error() == Some(libc::EAGAIN))?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// BTF with the one type `static int f(void)`. Callbacks need BTF, and the object's own could declare global functions,
/// which the verifier checks apart from their callers.
fn static_function_btf() -> io::Result<OwnedFd> {
    // `struct btf_header` after its magic number and version, then the kinds INT, FUNC_PROTO and FUNC.
    let words: [&[u32]; 4] = [
        &[24, 0, 40, 40, 3],
        &[1, 1 << 24, 4, 32],
        &[0, 13 << 24, 1],
        &[1, 12 << 24, 2],
    ];
    let mut bytes = [0xeb9f_u16.to_ne_bytes(), [1, 0]].concat();
    bytes.extend(words.concat().into_iter().flat_map(u32::to_ne_bytes).chain(*b"\0f\0"));
    #[repr(C)]
    struct Btf {
        data: u64,
        log: u64,
        size: u32,
        log_size: u32,
    }
    let mut btf = Btf {
        data: bytes.as_ptr() as u64,
        log: 0,
        size: bytes.len() as u32,
        log_size: 0,
    };
    // SAFETY: `data` points to `size` bytes.
    let descriptor = unsafe { bpf(BTF_LOAD, &mut btf) }?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Runs a program on a frame and returns its result.
pub(super) fn run(program: &Program, frame: &[u8]) -> io::Result<u32> {
    #[repr(C)]
    #[derive(Default)]
    struct Run {
        program: u32,
        result: u32,
        size: u32,
        size_out: u32,
        data: u64,
        rest: [u64; 7],
    }
    let mut run = Run {
        program: program.fd(),
        size: frame.len() as u32,
        data: frame.as_ptr() as u64,
        ..Run::default()
    };
    // SAFETY: `data` points to `size` bytes, and `run` has room for all fields that the kernel writes.
    unsafe { bpf(TEST_RUN, &mut run) }.map(|_| run.result)
}

/// Builds an error message from the end of the verifier log.
fn error_message(error: &io::Error, log: &[u8], source: impl Fn(u32) -> Option<String>) -> String {
    let end = log.iter().position(|byte| *byte == 0).unwrap_or(log.len());
    let text = String::from_utf8_lossy(log.get(..end).unwrap_or_default()).into_owned();
    let is_relevant = |line: &&str| {
        !line.starts_with("processed ") && !line.starts_with("verification time") && !line.starts_with("stack depth")
    };
    let lines: Vec<&str> = text.lines().filter(is_relevant).collect();
    let last = lines.get(lines.len().saturating_sub(LOG_LINES)..).unwrap_or_default();
    let mut instructions = lines
        .iter()
        .rev()
        .filter_map(|line| line.split_once(": (")?.0.parse().ok());
    let place = instructions
        .next()
        .and_then(source)
        .map_or_else(String::new, |line| format!(" at {line}"));
    format!("{error}{place}; it said: {}", last.join(" / "))
}

/// Opens a program by its kernel ID.
pub(super) fn program_by_id(id: u32) -> Result<Program, Error> {
    #[repr(C)]
    struct ById {
        id: u32,
        next: u32,
        flags: u32,
    }
    let failed = |error: io::Error| Error::map("read", "CHAIN")(MapError::IoError(error));
    let mut by_id = ById { id, next: 0, flags: 0 };
    // SAFETY: the attributes contain no pointers.
    let descriptor = unsafe { bpf(PROGRAM_BY_ID, &mut by_id) }.map_err(failed)?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(Program::new(unsafe { OwnedFd::from_raw_fd(descriptor) }, [0; 16]))
}

/// Writes the value at key 0 of a map. The map's value size must equal the length of `value`.
pub(super) fn fill(map: RawFd, value: &[u8]) -> io::Result<()> {
    #[repr(C)]
    struct Element {
        map: u32,
        zero: u32,
        key: u64,
        value: u64,
        flags: u64,
    }
    let key = 0_u32;
    let mut element = Element {
        map: map.cast_unsigned(),
        zero: 0,
        key: (&raw const key) as u64,
        value: value.as_ptr() as u64,
        flags: 0,
    };
    // SAFETY: the kernel reads a four-byte key and a value of the map's size, which the caller has checked.
    unsafe { bpf(UPDATE, &mut element) }.map(|_| ())
}

/// # Safety
/// `attributes` must match `command`, and its pointers must be valid for the sizes that it gives.
unsafe fn bpf<A>(command: libc::c_long, attributes: &mut A) -> io::Result<RawFd> {
    // SAFETY: guaranteed by the caller.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(attributes), size_of::<A>()) };
    match RawFd::try_from(done) {
        Ok(number) if number >= 0 => Ok(number),
        _ => Err(io::Error::last_os_error()),
    }
}
