//! Counts the bytes that each thread has allocated, rounded up to the sizes that the coordinator's allocator has.
#![allow(unsafe_code, reason = "an allocator can't be written without it")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    static BYTES: Cell<i64> = const { Cell::new(0) };
}

/// The bytes that this thread has allocated and not freed.
pub fn allocated_bytes() -> i64 {
    BYTES.get()
}

fn block_bytes(layout: Layout) -> i64 {
    let step = if layout.size() <= 8 {
        8
    } else {
        (layout.size().next_power_of_two() / 8).max(16)
    };
    layout.size().next_multiple_of(step) as i64
}

// SAFETY: every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        BYTES.set(BYTES.get() + block_bytes(layout));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        BYTES.set(BYTES.get() - block_bytes(layout));
        unsafe { System.dealloc(block, layout) }
    }
}
