//! The memory allocator.

#![allow(unsafe_code, reason = "an allocator hands out raw memory")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_int;
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;
use rustix::mm::{Advice, madvise};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const RELEASE_INTERVAL: Duration = Duration::from_secs(2);
/// Zeroed blocks of at least this size become resident only when they are used.
const MIN_LAZY_BYTES: usize = 512 << 10;

unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn getpagesize() -> c_int;
}

/// mimalloc, which copes well with the coordinator's threads freeing each other's memory thousands
/// of times per second. It writes zeros to a block whose addresses were used before, so the 28 MB
/// of tables that sled allocates and hardly touches would be resident.
struct Allocator;

// SAFETY: mimalloc makes and frees every block, with the caller's layout.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() < MIN_LAZY_BYTES {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        let block = unsafe { MiMalloc.alloc(layout) };
        if !block.is_null() {
            unsafe { zero_lazily(block, layout.size()) };
        }
        block
    }
}

/// Gives the whole pages of a block back to the kernel, which zeroes them on their next use, and
/// zeroes the rest.
///
/// # Safety
/// The caller must own the block, which must be private anonymous memory.
unsafe fn zero_lazily(block: *mut u8, size: usize) {
    let page = getpagesize().unsigned_abs() as usize;
    let head = (block.addr().next_multiple_of(page) - block.addr()).min(size);
    let middle = (size - head) / page * page;
    // SAFETY: all three parts lie within the block.
    unsafe {
        if madvise(block.add(head).cast(), middle, Advice::LinuxDontNeed).is_ok() {
            block.write_bytes(0, head);
            block.add(head + middle).write_bytes(0, size - head - middle);
        } else {
            block.write_bytes(0, size);
        }
    }
}

/// Returns unused memory to the system, unless this thread has done so recently. By itself,
/// mimalloc does that only while it allocates, so an idle daemon would stay at its peak.
pub(crate) fn release_unused_memory() {
    thread_local! {
        static LAST_RELEASE: Cell<Instant> = Cell::new(Instant::now());
    }
    if LAST_RELEASE.get().elapsed() >= RELEASE_INTERVAL {
        mi_collect(false);
        LAST_RELEASE.set(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_block_is_zeroed_whatever_its_alignment() {
        for (start, size) in [(0, MIN_LAZY_BYTES), (1, MIN_LAZY_BYTES + 7), (4095, 70_000), (9, 5)]
        {
            let mut bytes = vec![1_u8; 2 * MIN_LAZY_BYTES];
            // SAFETY: the range lies within the vector.
            unsafe { zero_lazily(bytes.as_mut_ptr().add(start), size) };
            let is_zero = |index| (start..start + size).contains(&index);
            assert!(bytes.iter().enumerate().all(|(index, byte)| (*byte == 0) == is_zero(index)));
        }
    }
}
