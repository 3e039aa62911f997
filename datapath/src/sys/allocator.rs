//! Limits the resident size of the heap.
//!
//! mimalloc copies a buffer that grows, and keeps freed memory for a while. For a vector of a million entries, that
//! multiplies the peak resident size. A mapping of its own grows without a copy, and is released at once.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::{copy_nonoverlapping, null_mut};

use nix::libc;

const MAPPED_MIN: usize = 4 << 20;
const PAGE_MIN: usize = 4096;
/// By default, mimalloc releases only whole huge pages, so a single live object keeps 2 MiB resident.
const RELEASED_MIN_KIB: libc::c_long = 64;

/// An allocator that maps buffers of 4 MiB or more directly, and leaves the others to `Heap`.
#[derive(Debug)]
pub struct MapLargeBuffers<Heap>(pub Heap);

/// Returns mimalloc's free pages to the kernel. Otherwise only later allocations do that, and an idle process keeps them.
pub fn release_free_memory() {
    // SAFETY: these have no preconditions, and any thread may call them.
    unsafe {
        libmimalloc_sys::mi_option_set(libmimalloc_sys::mi_option_arena_purge_min_size, RELEASED_MIN_KIB);
        libmimalloc_sys::mi_collect(true);
    }
}

fn is_mapped(layout: Layout) -> bool {
    layout.size() >= MAPPED_MIN && layout.align() <= PAGE_MIN
}

fn null_if_failed(address: *mut libc::c_void) -> *mut u8 {
    if address == libc::MAP_FAILED {
        null_mut()
    } else {
        address.cast()
    }
}

fn map_zeroed(size: usize) -> *mut u8 {
    let (protection, flags) = (
        libc::PROT_READ | libc::PROT_WRITE,
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
    );
    // SAFETY: a new anonymous mapping overlaps nothing.
    null_if_failed(unsafe { libc::mmap(null_mut(), size, protection, flags, -1, 0) })
}

// SAFETY: callers pass a buffer's current layout, which tells where it came from. Mappings are aligned to a page.
unsafe impl<Heap: GlobalAlloc> GlobalAlloc for MapLargeBuffers<Heap> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_mapped(layout) {
            return map_zeroed(layout.size());
        }
        // SAFETY: the caller's guarantees are passed on.
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_mapped(layout) {
            return map_zeroed(layout.size());
        }
        // SAFETY: the caller's guarantees are passed on.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, buffer: *mut u8, layout: Layout) {
        if is_mapped(layout) {
            // SAFETY: it is a mapping of this size.
            unsafe { libc::munmap(buffer.cast(), layout.size()) };
        } else {
            // SAFETY: it came from the heap.
            unsafe { self.0.dealloc(buffer, layout) };
        }
    }

    unsafe fn realloc(&self, buffer: *mut u8, old: Layout, size: usize) -> *mut u8 {
        let Ok(new) = Layout::from_size_align(size, old.align()) else {
            return null_mut();
        };
        match (is_mapped(old), is_mapped(new)) {
            // SAFETY: it came from the heap.
            (false, false) => unsafe { self.0.realloc(buffer, old, size) },
            (true, true) => {
                // SAFETY: it is a mapping of the old size.
                null_if_failed(unsafe { libc::mremap(buffer.cast(), old.size(), size, libc::MREMAP_MAYMOVE) })
            }
            // SAFETY: the two buffers are distinct, and both hold the bytes copied.
            _ => unsafe {
                let moved = self.alloc(new);
                if !moved.is_null() {
                    copy_nonoverlapping(buffer, moved, size.min(old.size()));
                    self.dealloc(buffer, old);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_is_released_without_further_allocations() {
        const SIZE: usize = 2 << 20;
        const PAGE_MAX: usize = 64 << 10;
        let mut is_resident = [0_u8; SIZE / PAGE_MIN];
        // SAFETY: the buffer is written before it is freed. `mincore` does not read it, and writes one byte per page.
        unsafe {
            let buffer = libmimalloc_sys::mi_malloc_aligned(SIZE, PAGE_MAX);
            buffer.cast::<u8>().write_bytes(7, SIZE);
            libmimalloc_sys::mi_free(buffer);
            release_free_memory();
            assert_eq!(libc::mincore(buffer, SIZE, is_resident.as_mut_ptr()), 0);
        }
        assert!(is_resident.iter().all(|page| page & 1 == 0));
    }

    #[test]
    fn contents_survive_resizing_across_the_threshold() {
        let (allocator, mut layout) = (MapLargeBuffers(std::alloc::System), Layout::new::<u8>());
        // SAFETY: each access is within the buffer's current size.
        unsafe {
            let mut buffer = allocator.alloc(layout);
            for size in [MAPPED_MIN - 1, MAPPED_MIN, 3 * MAPPED_MIN + 1, MAPPED_MIN + 1, 100] {
                buffer.write_bytes(7, layout.size());
                buffer = allocator.realloc(buffer, layout, size);
                let kept = size.min(layout.size());
                assert!(std::slice::from_raw_parts(buffer, kept) == vec![7; kept], "{size}");
                layout = Layout::array::<u8>(size).unwrap();
            }
            allocator.dealloc(buffer, layout);
        }
    }
}
