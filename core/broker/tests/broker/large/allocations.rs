//! Measures the memory of a test. A test has its own thread, and its world runs on that.
#![expect(
    unsafe_code,
    reason = "only an implementation of GlobalAlloc can measure memory"
)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static ALLOCATED_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

pub(crate) fn allocated_bytes() -> isize {
    ALLOCATED_BYTES.get()
}

/// Returns the most memory that `work` has added at any moment.
pub(crate) fn peak_bytes(work: impl FnOnce()) -> isize {
    let before = allocated_bytes();
    PEAK_BYTES.set(before);
    work();
    PEAK_BYTES.get() - before
}

fn count(change: isize) {
    ALLOCATED_BYTES.set(allocated_bytes() + change);
    PEAK_BYTES.set(PEAK_BYTES.get().max(allocated_bytes()));
}

struct Measuring;

// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Measuring {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `realloc`.
        unsafe { System.realloc(at, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Measuring = Measuring;
