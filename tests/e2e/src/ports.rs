//! Ports that no other grid of this run has.

use std::{
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// Grids that one test program has at a time, at most.
const SLOTS: u32 = 25;
/// Further slots for the shared grids, which never give theirs back.
const SHARED_SLOTS: usize = 5;

/// A `--port-base`. Grids of one program are kept apart here; those of others are shifted by `millgrid dev` itself.
///
/// The offsets of the listeners (+100, +1000, +2000, +3000, three ports each) make blocks of 200: all below what the
/// system gives out by itself.
pub fn next() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    port_base(NEXT.fetch_add(1, Ordering::Relaxed) % SLOTS)
}

/// The `--port-base` of the shared grid with this index.
pub fn shared(index: usize) -> u16 {
    port_base(SLOTS + (index % SHARED_SLOTS) as u32)
}

fn port_base(slot: u32) -> u16 {
    let block = process::id() % 5;
    // `dev` shifts by ten. A shifted grid must meet all ports of another or none, or it could take a killed coordinator's.
    u16::try_from(11_000 + block * 200 + slot / 3 * 10 + slot % 3 * 3).expect("it is below 12,000")
}
