//! Calls a function of either ABI, and undoes what it changes in the kernel's context.

use core::arch::asm;
use core::ptr;

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::maps::ProgramArray;
use aya_ebpf::programs::TcContext;

use crate::base::fields::{Pending, WORDS};

/// Saves the fields that a function can write.
#[inline(always)]
pub fn save(skb: *mut __sk_buff, pending: &mut Pending) {
    pending.words = [word(skb, 0), word(skb, 1), word(skb, 2), word(skb, 3), word(skb, 4)];
    // SAFETY: the kernel's context is valid for the whole run.
    (pending.mark, pending.priority) = unsafe { ((*skb).mark, (*skb).priority) };
}

#[inline(always)]
pub fn restore(skb: *mut __sk_buff, pending: &Pending) {
    // SAFETY: as in `save`; these may be written.
    unsafe { ((*skb).mark, (*skb).priority) = (pending.mark, pending.priority) };
    let [a, b, c, d, e] = pending.words;
    set_words(skb, [a, b, c, d, e]);
}

/// Calls one function. Where slot and map are constants, the kernel makes a direct jump of a tail call, which it patches
/// with the map; any other goes through a retpoline where the machine needs those, at some 15 ns. So the first slots
/// have a call each: those the chains get that each packet passes.
#[inline(always)]
pub fn call(ctx: &TcContext, programs: &ProgramArray, slot: u32) {
    macro_rules! near {
        ($($near:literal)*) => {
            match slot {
                $($near => {
                    // SAFETY: programs and map are of the same type.
                    unsafe { programs.tail_call(ctx, $near) };
                    // Keeps the compiler from making one call of all again, whose slot is no constant.
                    // SAFETY: a register gets a number.
                    unsafe { asm!("{} = {}", out(reg) _, const $near, options(nomem, nostack)) };
                })*
                // SAFETY: as above.
                _ => unsafe { programs.tail_call(ctx, slot) },
            }
        };
    }
    near!(
        0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31
        32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63
    );
}

/// A word of the kernel's context. Word by word: the kernel knows no other way to it.
#[inline(always)]
pub fn word(skb: *mut __sk_buff, index: usize) -> u32 {
    // SAFETY: the kernel's context is valid for the whole run; callers' indexes are below `WORDS`.
    unsafe { ptr::read_volatile((&raw const (*skb).cb).cast::<u32>().add(index)) }
}

/// As [`word`], to write all.
#[inline(always)]
pub fn set_words(skb: *mut __sk_buff, words: [u32; WORDS]) {
    let at = |index: usize| {
        // SAFETY: as in `word`.
        unsafe { (&raw mut (*skb).cb).cast::<u32>().add(index) }
    };
    let [a, b, c, d, e] = words;
    for (index, word) in [(0, a), (1, b), (2, c), (3, d), (4, e)] {
        // SAFETY: as above.
        unsafe { ptr::write_volatile(at(index), word) };
    }
}
