//! The disk's baseline: the time of one bare append and fdatasync.

use std::{fs::File, os::unix::fs::FileExt, path::Path, time::Instant};

use anyhow::Context;

use crate::figure::median;

/// Appends to measure; the median counts.
const SYNCS: usize = 300;
/// The size of an append: about that of one submit in the log.
const BYTES: usize = 512;

/// The median time of an append that is made durable, in milliseconds, on the disk that this folder is on.
pub fn median_sync_ms(folder: &Path) -> anyhow::Result<f64> {
    let path = folder.join("sync-reference");
    let file = File::create(&path).context("can't write beside the grid")?;
    // The file's blocks are allocated first, so that only data is synced: a file that grows is slower.
    file.write_all_at(&vec![1; SYNCS * BYTES], 0)?;
    file.sync_all()?;
    let mut times = Vec::with_capacity(SYNCS);
    for number in 0..SYNCS {
        let start = Instant::now();
        file.write_all_at(&[7; BYTES], (number * BYTES) as u64)?;
        file.sync_data()?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    std::fs::remove_file(&path)?;
    Ok(median(times))
}
