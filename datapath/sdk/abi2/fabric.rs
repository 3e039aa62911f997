// SPDX-License-Identifier: MIT OR GPL-2.0
//! The Rust API for Fabric network functions, ABI 2. Declare it in the crate root as `mod fabric;`.

#![allow(dead_code, reason = "a function uses only a part of the API")]

use core::cell::{Cell, UnsafeCell};
use core::marker::PhantomData;
use core::ops::{ControlFlow, Deref};
use core::{mem, ptr};

pub const ICMP: u8 = 1;
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const ICMPV6: u8 = 58;

pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const PSH: u8 = 0x08;
pub const ACK: u8 = 0x10;

pub const EDIT_MAX: usize = 32;
pub const REPLY_MAX: usize = 512;
pub const NAME_MAX: usize = 254;

/// Exports `fn(&mut Packet, &Config) -> Verdict` or, without `config`, `fn(&mut Packet) -> Verdict`.
#[macro_export]
macro_rules! function {
    ($run:path, $(config: $config:ty,)? license: $license:literal) => {
        #[unsafe(export_name = "fabric_license")]
        #[unsafe(link_section = "license")]
        static FABRIC_LICENSE: [u8; $license.len() + 1] = *concat!($license, "\0").as_bytes().first_chunk().unwrap();

        #[unsafe(no_mangle)]
        #[unsafe(link_section = "classifier")]
        extern "C" fn fabric_main(frame: $crate::fabric::Frame) -> i32 {
            let Some(mut packet) = frame.packet() else { return -1 };
            $run(&mut packet, $({
                $crate::map!(fabric_config: Array<u32, $config>, 1);
                // SAFETY: nothing writes the config while the function runs.
                let Some(config) = (unsafe { fabric_config.pointer(&0).as_ref() }) else { return -1 };
                config
            })?) as i32
        }
    };
}

/// Defines a struct for the config, the flow state or a map. Padding is a compile error.
#[macro_export]
macro_rules! plain {
    ($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[$field_meta:meta])* $field_vis:vis $field:ident: $type:ty),* $(,)?
    }) => {
        $(#[$meta])*
        #[derive(Clone, Copy)]
        #[repr(C)]
        $vis struct $name { $($(#[$field_meta])* $field_vis $field: $type),* }
        const _: () = assert!(size_of::<$name>() == 0 $(+ size_of::<$type>())*, "the struct has padding");
        // SAFETY: all fields are plain, and there is no padding.
        unsafe impl $crate::fabric::Plain for $name where $($type: $crate::fabric::Plain),* {}
    };
}

/// Defines a [`Map`] of a [`MapKind`]: `map!(SEEN: LruHash<Address, u64>, 1024);`.
#[macro_export]
macro_rules! map {
    ($name:ident: $kind:ident<$key:ty, $value:ty>, $entries:expr) => {
        #[unsafe(no_mangle)]
        #[unsafe(link_section = "maps")]
        static $name: $crate::fabric::Map<$key, $value> =
            $crate::fabric::Map::new($crate::fabric::MapKind::$kind, $entries);
    };
}

/// Calls a kernel helper by its number in `linux/bpf.h`.
macro_rules! helper {
    ($number:literal($($argument:expr => $type:ty),*) -> $result:ty) => {
        mem::transmute::<usize, extern "C" fn($($type),*) -> $result>($number)($($argument),*)
    };
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Pass the packet to the next step.
    Next,
    /// Drop it.
    Drop,
    /// Pass it, and skip this step for the rest of the connection.
    Done,
    /// Copy it to the mirror target, then pass it.
    Mirror,
    /// Drop it and answer the sender. For TCP, an empty reply is a RST.
    Reply,
}

/// An IPv6 address, or an IPv4 address as `::ffff:a.b.c.d`.
pub type Address = [u8; 16];

/// Parsed headers in host byte order.
#[repr(C)]
pub struct Headers {
    pub source: Address,
    pub destination: Address,
    pub source_port: u16,
    pub destination_port: u16,
    /// 4, 6, or 0 if not IP.
    pub ip_version: u8,
    pub protocol: u8,
    pub tcp_flags: u8,
    pub dscp: u8,
    /// Frame bytes up to the end of the IP packet.
    pub length: u32,
    /// Offset of the transport header in the frame.
    pub transport: u16,
    /// Offset of the payload in the frame.
    pub payload: u16,
    pub tcp_sequence: u32,
    /// Number of the selected endpoint on this host.
    pub endpoint: u32,
    flags: u32,
    pub ether_type: u16,
    /// Payload bytes per segment, or 0.
    pub gso_size: u16,
}

impl Headers {
    pub fn is_outgoing(&self) -> bool {
        self.flags & 1 != 0
    }

    pub fn is_from_responder(&self) -> bool {
        self.flags & 2 != 0
    }

    pub fn is_fragment(&self) -> bool {
        self.flags & 4 != 0
    }

    pub fn is_later_fragment(&self) -> bool {
        self.flags & 8 != 0
    }

    /// The port to which the connection was opened, for packets of both directions.
    pub fn responder_port(&self) -> u16 {
        if self.is_from_responder() {
            self.source_port
        } else {
            self.destination_port
        }
    }

    pub fn payload_length(&self) -> u32 {
        self.length - u32::from(self.payload)
    }
}

/// The current packet. It dereferences to its [`Headers`]. Changes and replies need the capability `write`.
pub struct Packet {
    frame: Frame,
    context: &'static mut Context,
}

impl Deref for Packet {
    type Target = Headers;

    fn deref(&self) -> &Headers {
        &self.context.headers
    }
}

impl Packet {
    /// The bytes at an offset in the frame.
    #[inline(always)]
    pub fn load<const N: usize>(&self, offset: u32) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        self.frame.load(offset, &mut bytes).then_some(bytes)
    }

    /// The bytes at an offset in the payload.
    #[inline(always)]
    pub fn load_payload<const N: usize>(&self, offset: u32) -> Option<[u8; N]> {
        if u64::from(offset) + N as u64 > self.payload_length().into() {
            return None;
        }
        self.load(u32::from(self.payload) + offset)
    }

    /// The connection's state. It is zero at first.
    pub fn state<T: Plain>(&mut self) -> &mut T {
        const { assert!(size_of::<T>() <= 32 && align_of::<T>() <= 8, "state over 32 bytes") };
        // SAFETY: size and alignment fit, and all bit patterns are valid.
        unsafe { &mut *self.context.state.as_mut_ptr().cast() }
    }

    pub fn set_dscp(&mut self, dscp: u8) {
        self.context.set_dscp = 0x100 | u16::from(dscp);
    }

    /// Overwrites TCP options or payload at an offset in the frame, after the function returns.
    /// Returns whether there was room for the request.
    #[inline(always)]
    pub fn edit<const N: usize>(&mut self, offset: u32, bytes: &[u8; N]) -> bool {
        const { assert!(N <= EDIT_MAX, "edit over 32 bytes") };
        let index = barrier(self.context.edit_count.into());
        let Some(edit) = self.context.edits.get_mut(index) else {
            return false;
        };
        (edit.offset, edit.length) = (offset, N as u32);
        edit.bytes[..N].copy_from_slice(bytes);
        self.context.edit_count += 1;
        true
    }

    /// Reports the name that caused a drop or a reply, for `fabricctl flows --dropped`. Its last 128 bytes are kept.
    /// They take the place of edits, which a dropped packet does not need.
    #[inline(always)]
    pub fn report_name(&mut self, name: &Name) {
        const REPORTED_MAX: usize = 128;
        let start = barrier(NAME_MAX.wrapping_sub(name.length.get()));
        if start > NAME_MAX {
            return;
        }
        let length = barrier(name.length.get());
        // SAFETY: the edits have room for the bytes after their first header, and the name's buffer is twice as long as
        // a name.
        unsafe {
            let to = (&raw mut self.context.edits).cast::<u8>().add(core::mem::offset_of!(Edit, bytes));
            let from = name.bytes.as_ptr().cast::<u8>().add(KEY_DATA + start);
            for index in 0..REPORTED_MAX {
                to.add(index).write_volatile(from.add(index).read_volatile());
            }
            if length < REPORTED_MAX {
                to.add(length).write(0);
            }
        }
        self.context.edit_count = 0;
        self.context.edits[0].offset = u32::MAX;
    }

    /// Appends to the payload that [`Verdict::Reply`] sends. Returns whether there was room.
    #[inline(always)]
    pub fn reply_append<const N: usize>(&mut self, bytes: &[u8; N]) -> bool {
        let offset = barrier(self.context.reply_length as usize);
        if offset > const { REPLY_MAX - N } {
            return false;
        }
        self.context.reply[offset..offset + N].copy_from_slice(bytes);
        self.context.reply_length += N as u32;
        true
    }

    /// Replaces the reply with 1 to [`REPLY_MAX`] bytes of the frame. Returns whether it did.
    #[inline(always)]
    pub fn reply_copy(&mut self, offset: u32, length: u32) -> bool {
        let last = barrier(length.wrapping_sub(1) as usize);
        if last >= REPLY_MAX || !self.frame.load(offset, &mut self.context.reply[..=last]) {
            return false;
        }
        self.context.reply_length = length;
        true
    }

    /// The reply buffer, for changing bytes that were appended or copied.
    pub fn reply_mut(&mut self) -> &mut [u8; REPLY_MAX] {
        &mut self.context.reply
    }
}

plain! {
    /// A config member of type `integers`, `prefixes` or `names`.
    pub struct List {
        id: u32,
        pub count: u32,
    }
}

impl List {
    #[inline(always)]
    pub fn has_integer(self, value: u64) -> bool {
        self.has_bytes(&value.to_be_bytes())
    }

    #[inline(always)]
    pub fn has_address(self, address: &Address) -> bool {
        self.has_bytes(address)
    }

    /// Matches a name without a trailing dot. A name over [`NAME_MAX`] bytes is in no list.
    #[inline(always)]
    pub fn has_name(self, name: &Name) -> bool {
        let start = barrier(NAME_MAX.wrapping_sub(name.length.get()));
        if start > NAME_MAX {
            return false;
        }
        let key = name.bytes[start..].first_chunk();
        key.is_some_and(|key| self.has_key(key, name.length.get() + 1))
    }

    #[inline(always)]
    fn has_bytes(self, bytes: &[u8]) -> bool {
        let Some(buffers) = buffers() else { return false };
        fill(&buffers.key[KEY_DATA..], bytes);
        self.has_key(&buffers.key, bytes.len())
    }

    #[inline(always)]
    fn has_key(self, key: &ListKey, length: usize) -> bool {
        fill(key, &(8 * (1 + length as u32)).to_ne_bytes());
        key[4].set(self.id as u8);
        !fabric_lists.pointer(key).is_null()
    }
}

/// A domain name. It grows backwards from the middle of its buffer, so that it is a list key without a copy.
#[repr(C)]
pub struct Name {
    length: Cell<usize>,
    bytes: [Cell<u8>; 2 * size_of::<ListKey>()],
}

impl Name {
    /// Empties and returns this CPU's one name buffer.
    #[inline(always)]
    pub fn buffer() -> Option<&'static Self> {
        let name = &buffers()?.name;
        name.length.set(0);
        Some(name)
    }

    /// Appends a character in lower case. A zero byte would end the key, so it becomes `?`.
    #[inline(always)]
    pub fn push(&self, byte: u8) {
        let byte = if byte == 0 { b'?' } else { byte.to_ascii_lowercase() };
        self.length.set(self.length.get() + 1);
        let index = barrier(NAME_MAX.wrapping_sub(self.length.get()));
        if index < NAME_MAX {
            self.bytes[KEY_DATA + index].set(byte);
        }
    }
}

/// Adds to a counter, given by its position in the manifest.
pub fn count(counter: u32, amount: u64) {
    // SAFETY: the value belongs to this CPU, and no other reference to it exists.
    if let Some(value) = unsafe { fabric_counters.pointer(&counter).as_mut() } {
        *value += amount;
    }
}

/// Monotonic time in nanoseconds.
pub fn now() -> u64 {
    // SAFETY: ktime_get_ns has no preconditions.
    unsafe { helper!(5() -> u64) }
}

pub fn random() -> u32 {
    // SAFETY: get_prandom_u32 has no preconditions.
    unsafe { helper!(7() -> u32) }
}

/// Calls `body` with the indexes below `count` until it breaks. See [`unknown`].
#[inline(always)]
pub fn repeat<F: FnMut(u32) -> ControlFlow<()>>(count: u32, body: F) {
    extern "C" fn call<F: FnMut(u32) -> ControlFlow<()>>(index: u64, context: &mut (F, u8)) -> u64 {
        // The verifier must see that the result is 0 or 1.
        barrier(context.0(index as u32).is_break().into()) as u64 & 1
    }
    // The extra byte gives a closure without captures an address on the stack.
    let (callback, mut context) = (call::<F> as *const (), (body, 0));
    // The kernel inlines bpf_loop and then reads all 64 bits of the count.
    let count = u64::from(count);
    // SAFETY: bpf_loop passes the context to the callback and does not keep it.
    unsafe { helper!(181(count => u64, callback => *const (), &mut context => *mut (F, u8), 0 => u64) -> i64) };
}

/// Hides a value from the verifier. Use it to initialize local variables that the body of [`repeat`] changes:
/// Linux 6.1 checks only the first iteration, and removes the branches that this iteration cannot reach.
pub fn unknown(value: u64) -> u64 {
    static mut ZERO: u64 = 0;
    // SAFETY: nothing writes the variable.
    value + unsafe { ptr::read_volatile(&raw const ZERO) }
}

#[derive(Clone, Copy)]
pub enum MapKind {
    Hash = 1,
    Array = 2,
    PerCpuHash = 5,
    PerCpuArray = 6,
    LruHash = 9,
    LruPerCpuHash = 10,
    LpmTrie = 11,
}

/// A map, defined with `map!`. Values are copied in and out, so updates from different CPUs can overwrite each other.
#[repr(transparent)]
pub struct Map<K, V>(UnsafeCell<[u32; 7]>, PhantomData<(K, V)>);

// SAFETY: the definition is never accessed at run time; the loader replaces its address with the kernel's map.
unsafe impl<K, V> Sync for Map<K, V> {}

impl<K, V> Map<K, V> {
    #[doc(hidden)]
    pub const fn new(kind: MapKind, entries: u32) -> Self {
        let (key, value) = (size_of::<K>() as u32, size_of::<V>() as u32);
        let no_prealloc = matches!(kind, MapKind::LpmTrie) as u32;
        Self(
            UnsafeCell::new([kind as u32, key, value, entries, no_prealloc, 0, 0]),
            PhantomData,
        )
    }

    /// The address of a value, or null.
    #[inline(always)]
    pub fn pointer(&self, key: &K) -> *mut V {
        // SAFETY: map_lookup_elem reads a key of the map's size.
        unsafe { helper!(1(self => *const Self, key => *const K) -> *mut V) }
    }
}

impl<K: Plain, V: Plain> Map<K, V> {
    #[inline(always)]
    pub fn get(&self, key: &K) -> Option<V> {
        let value = ptr::NonNull::new(self.pointer(key))?;
        // SAFETY: the kernel keeps the value allocated during this run, and all bit patterns are valid.
        Some(unsafe { value.read() })
    }

    /// Returns whether there was room.
    #[inline(always)]
    pub fn insert(&self, key: &K, value: &V) -> bool {
        // SAFETY: map_update_elem reads a key and a value of the map's sizes.
        unsafe { helper!(2(self => *const Self, key => *const K, value => *const V, 0 => u64) -> i32) == 0 }
    }

    /// Returns whether the key was present.
    #[inline(always)]
    pub fn remove(&self, key: &K) -> bool {
        // SAFETY: map_delete_elem reads a key of the map's size.
        unsafe { helper!(3(self => *const Self, key => *const K) -> i32) == 0 }
    }
}

/// Integers, arrays of them, and structs defined with `plain!`.
///
/// # Safety
/// The type has no padding, and all bit patterns are valid.
pub unsafe trait Plain: Copy {}

macro_rules! plain_integers {
    ($($type:ty),*) => {$(
        // SAFETY: integers have no padding and no invalid values.
        unsafe impl Plain for $type {}
    )*};
}
plain_integers!(u8, u16, u32, u64, i8, i16, i32, i64);

// SAFETY: arrays add no padding.
unsafe impl<T: Plain, const N: usize> Plain for [T; N] {}

/// The kernel's `__sk_buff`. Only the entry point receives one.
#[doc(hidden)]
#[repr(transparent)]
pub struct Frame(*mut ());

impl Frame {
    #[inline(always)]
    pub fn packet(self) -> Option<Packet> {
        // SAFETY: the context belongs to this CPU, and this call consumes the only frame.
        let context = unsafe { fabric_context.pointer(&0).as_mut() }?;
        Some(Packet { frame: self, context })
    }

    #[inline(always)]
    fn load(&self, offset: u32, to: &mut [u8]) -> bool {
        let (length, to) = (to.len(), to.as_mut_ptr());
        // SAFETY: skb_load_bytes writes only within the slice.
        unsafe { helper!(26(self.0 => *mut (), offset => u32, to => *mut u8, length => usize) -> i64) == 0 }
    }
}

#[repr(C)]
struct Context {
    headers: Headers,
    state: [u64; 4],
    set_dscp: u16,
    edit_count: u16,
    reply_length: u32,
    edits: [Edit; 4],
    reply: [u8; REPLY_MAX],
}
const _: () = assert!(size_of::<Context>() == 776);

#[repr(C)]
struct Edit {
    offset: u32,
    length: u32,
    bytes: [u8; EDIT_MAX],
}

/// Prefix length (4 bytes), list ID (1 byte) and data.
type ListKey = [Cell<u8>; KEY_DATA + 255];
const KEY_DATA: usize = 5;

/// Buffers that are too large for the stack.
#[repr(C)]
struct Buffers {
    name: Name,
    key: ListKey,
}

map!(fabric_context: PerCpuArray<u32, Context>, 1);
map!(fabric_counters: PerCpuArray<u32, u64>, 16);
map!(fabric_lists: LpmTrie<ListKey, u8>, 4096);
map!(fabric_scratch: PerCpuArray<u32, Buffers>, 1);

#[inline(always)]
fn buffers() -> Option<&'static Buffers> {
    // SAFETY: the value belongs to this CPU and consists of cells.
    unsafe { fabric_scratch.pointer(&0).as_ref() }
}

#[inline(always)]
fn fill(cells: &[Cell<u8>], bytes: &[u8]) {
    for (cell, byte) in cells.iter().zip(bytes) {
        cell.set(*byte);
    }
}

/// Keeps the compiler from moving or removing a bounds check that the verifier needs.
#[inline(always)]
fn barrier(value: usize) -> usize {
    // SAFETY: the pointer comes from a reference.
    unsafe { ptr::read_volatile(&value) }
}

/// The compiler emits calls to these functions, and the BPF target does not link them.
/// Volatile accesses keep it from turning their loops into such calls again.
#[cfg(target_arch = "bpf")]
#[allow(
    unknown_lints,
    invalid_runtime_symbol_definitions,
    reason = "they return nothing, because the verifier of Linux 6.1 rejects returning a pointer to the stack"
)]
mod builtins {
    #[unsafe(no_mangle)]
    unsafe extern "C" fn memset(to: *mut u8, byte: i32, length: usize) {
        for index in 0..length {
            // SAFETY: the caller passes `length` writable bytes.
            unsafe { to.wrapping_add(index).write_volatile(byte as u8) };
        }
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn memcpy(to: *mut u8, from: *const u8, length: usize) {
        for index in 0..length {
            // SAFETY: the caller passes `length` readable and writable bytes.
            unsafe { to.wrapping_add(index).write_volatile(*from.wrapping_add(index)) };
        }
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn memmove(to: *mut u8, from: *const u8, length: usize) {
        if to.cast_const() <= from {
            // SAFETY: this memcpy runs forwards, so it reads each byte before overwriting it.
            return unsafe { memcpy(to, from, length) };
        }
        for index in (0..length).rev() {
            // SAFETY: the caller passes `length` readable and writable bytes.
            unsafe { to.wrapping_add(index).write_volatile(*from.wrapping_add(index)) };
        }
    }
}

/// The verifier rejects this loop, so a function that can panic does not load.
#[cfg(target_arch = "bpf")]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    loop {}
}
