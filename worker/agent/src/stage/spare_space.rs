//! The disk space that a preparation may take before its attempt has a slot.

use std::{cell::Cell, io};

use super::Stage;

/// All preparations ahead may take the free space divided by this. With the inputs of the running tasks that is no more
/// than the cache, which a sweep fills anyway.
const FREE_SPACE_DIVISOR: u64 = 8;

tokio::task_local! {
    static BYTES_LEFT: Cell<u64>;
}

impl Stage {
    /// The bytes that all preparations ahead may take on a disk with this much free space.
    pub fn spare_bytes(&self, free_bytes: u64) -> u64 {
        (free_bytes / FREE_SPACE_DIVISOR).min(self.inner.cache.limit / 2)
    }

    /// The size of the cached objects.
    pub fn cached_bytes(&self) -> u64 {
        self.inner.cache.bytes()
    }
}

/// Runs a preparation, which fails before it writes more than `bytes`.
pub fn within<F: Future>(bytes: u64, preparation: F) -> impl Future<Output = F::Output> {
    BYTES_LEFT.scope(Cell::new(bytes), preparation)
}

/// Counts bytes that are about to be written. Never fails outside [`within`].
pub(super) fn take(bytes: u64) -> io::Result<()> {
    let taken = BYTES_LEFT.try_with(|left| {
        let rest = left.get().checked_sub(bytes)?;
        left.set(rest);
        Some(())
    });

    if taken == Ok(None) {
        let why = "it is too large to be fetched ahead";
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(())
}
