//! Copying and zeroing word by word. Left to the compiler, what is longer than two words becomes a call that goes byte by
//! byte.

use core::ptr;

use datapath_common::Address;

/// A copy.
#[inline(always)]
pub fn copied<T: Copy>(words: &[T; 4]) -> [T; 4] {
    let [a, b, c, d] = *words;
    [a, b, c, d]
}

/// Zeroes them.
#[inline(always)]
pub fn zero<const N: usize>(words: &mut [u64; N]) {
    for word in words {
        // SAFETY: a reference is valid; volatile, or the compiler makes one call of all.
        unsafe { ptr::write_volatile(word, 0) };
    }
}

/// Zeroes an address.
///
/// # Safety
/// It lies at a multiple of four bytes.
#[inline(always)]
pub unsafe fn zero_address(address: &mut Address) {
    let words: *mut u32 = (&raw mut *address).cast();
    for index in 0..4 {
        // SAFETY: within the address, and aligned, as the caller says; volatile as above.
        unsafe { ptr::write_volatile(words.add(index), 0) };
    }
}

/// Copies a field of a map value, where BPF needs no alignment.
#[inline(always)]
pub fn copy<T: Copy>(to: &mut T, from: &T) {
    // SAFETY: both are references.
    unsafe { copy_raw(to, from) }
}

/// As [`copy`], for an entry that other CPUs may write.
///
/// # Safety
/// Both point into map values.
#[inline(always)]
pub unsafe fn copy_raw<T: Copy>(to: *mut T, from: *const T) {
    const { assert!(size_of::<T>() % 4 == 0) };
    for index in 0..size_of::<T>() / 8 {
        // SAFETY: the word is within both values, which have no padding.
        unsafe {
            to.cast::<u64>()
                .add(index)
                .write_volatile(from.cast::<u64>().add(index).read_volatile())
        };
    }
    if size_of::<T>() % 8 != 0 {
        let last = size_of::<T>() / 4 - 1;
        // SAFETY: as above.
        unsafe {
            to.cast::<u32>()
                .add(last)
                .write_volatile(from.cast::<u32>().add(last).read_volatile())
        };
    }
}

/// Swaps two addresses in map values.
#[inline(always)]
pub fn swap(a: &mut Address, b: &mut Address) {
    let (a, b) = (ptr::from_mut(a).cast::<u64>(), ptr::from_mut(b).cast::<u64>());
    for index in 0..2 {
        // SAFETY: as in `copy`.
        unsafe {
            let word = a.add(index).read_volatile();
            a.add(index).write_volatile(b.add(index).read_volatile());
            b.add(index).write_volatile(word);
        }
    }
}

/// Compares two such fields.
#[inline(always)]
pub fn equal<T: Copy>(a: &T, b: &T) -> bool {
    const { assert!(size_of::<T>() % 4 == 0) };
    let (a, b) = (ptr::from_ref(a).cast::<u32>(), ptr::from_ref(b).cast::<u32>());
    // SAFETY: as in `copy`.
    (0..size_of::<T>() / 4).all(|index| unsafe { ptr::read_volatile(a.add(index)) == ptr::read_volatile(b.add(index)) })
}

/// As [`copy`], for values at multiples of eight bytes.
#[inline(always)]
pub fn copy_long<T: Copy>(to: &mut T, from: &T) {
    const { assert!(size_of::<T>() % 8 == 0) };
    let (to, from) = (ptr::from_mut(to).cast::<u64>(), ptr::from_ref(from).cast::<u64>());
    for index in 0..size_of::<T>() / 8 {
        // SAFETY: as in `copy`.
        unsafe { ptr::write_volatile(to.add(index), ptr::read_volatile(from.add(index))) };
    }
}

/// Zeroes such a value.
#[inline(always)]
pub fn clear<T: Copy>(value: &mut T) {
    const { assert!(size_of::<T>() % 8 == 0) };
    for index in 0..size_of::<T>() / 8 {
        // SAFETY: the word is within the value, which consists of integers.
        unsafe { ptr::write_volatile(ptr::from_mut(value).cast::<u64>().add(index), 0) };
    }
}
