//! Access to maps of any key and value type.

use std::os::fd::{AsFd as _, AsRawFd as _};

use aya::Ebpf;
use aya::maps::{Map, MapData};
use nix::libc;

/// Commands of bpf(2).
pub(crate) const LOOKUP: libc::c_long = 1;
pub(crate) const UPDATE: libc::c_long = 2;
pub(crate) const DELETE: libc::c_long = 3;
pub(crate) const NEXT_KEY: libc::c_long = 4;

#[repr(C)]
struct Element {
    map: u32,
    zero: u32,
    key: u64,
    value: u64,
    flags: u64,
}

/// Runs a bpf(2) command on one map element and returns whether it succeeded.
pub(crate) fn element_command(map: &MapData, command: libc::c_long, key: &mut [u8], value: &mut [u8]) -> bool {
    let element = Element {
        map: map.fd().as_fd().as_raw_fd().cast_unsigned(),
        zero: 0,
        key: key.as_mut_ptr() as u64,
        // A delete takes no value.
        value: if command == DELETE {
            0
        } else {
            value.as_mut_ptr() as u64
        },
        flags: 0,
    };
    // SAFETY: the kernel reads a key and reads or writes a value or another key, which are as long as the map's.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, &raw const element, size_of::<Element>()) };
    done == 0
}

/// Reads the map's first key into `next`. Returns false if the map is empty.
pub(crate) fn first_key(map: &MapData, next: &mut [u8]) -> bool {
    let element = Element {
        map: map.fd().as_fd().as_raw_fd().cast_unsigned(),
        zero: 0,
        key: 0,
        value: next.as_mut_ptr() as u64,
        flags: 0,
    };
    // SAFETY: the key is null, so none is read, and `next` has room for one key.
    let done = unsafe { libc::syscall(libc::SYS_bpf, NEXT_KEY, &raw const element, size_of::<Element>()) };
    done == 0
}

/// Empties all hash maps and tries, and zeroes the named arrays.
pub(crate) fn clear_all(ebpf: &Ebpf, arrays: &[&str]) {
    for (name, map) in ebpf.maps() {
        match map {
            Map::HashMap(map) | Map::LruHashMap(map) | Map::PerCpuHashMap(map) | Map::LpmTrie(map) => {
                let mut key = vec![0; map.info().expect("map info").key_size() as usize];
                while first_key(map, &mut key) {
                    assert!(element_command(map, DELETE, &mut key, &mut []), "{name}");
                }
            }
            Map::Array(map) if arrays.contains(&name) => {
                let info = map.info().expect("map info");
                let mut zero = vec![0; info.value_size() as usize];
                for index in 0..info.max_entries() {
                    assert!(
                        element_command(map, UPDATE, &mut index.to_ne_bytes(), &mut zero),
                        "{name}"
                    );
                }
            }
            _ => {}
        }
    }
}
