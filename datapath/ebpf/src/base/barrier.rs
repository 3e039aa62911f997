//! Memory ordering on architectures that reorder loads.

/// Completes all earlier loads before any later one begins. x86-64 does that anyway.
///
/// BPF has no fence, and no load-acquire before Linux 6.15. A fetching atomic operation is fully ordered, so this adds zero
/// to a word.
///
/// # Safety
/// `own` points to an aligned word of a map value or of the stack, which only this CPU uses.
#[inline(always)]
pub unsafe fn order_loads(own: *mut u32) {
    let _ = own;
    #[cfg(all(target_arch = "bpf", not(bpf_target_arch = "x86_64")))]
    {
        // SAFETY: the word keeps its value. The instruction is `w2 = atomic_fetch_add((u32 *)(r1 + 0), w2)`, which the
        // assembler accepts only for a later instruction set than the compiler is to use.
        unsafe { core::arch::asm!(".quad 0x00000001000021c3", in("r1") own, inout("r2") 0_u64 => _, options(nostack)) };
    }
}
