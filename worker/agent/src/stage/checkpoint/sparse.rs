//! Files with holes, as GNU tar archives them: a list of extents, and then the bytes of these alone.

use std::{fs::File, io, ops::Range};

use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::archive::BLOCK;

/// Extents that the entry's own header lists.
const IN_HEADER: usize = 4;
/// Extents that each block behind it lists.
const IN_BLOCK: usize = 21;

/// The ranges of a file's first `size` bytes that hold data, in whole blocks of tar. Each takes one of `budget`; when that is
/// used up, the rest of the file counts as data. The last range ends at `size`, and may be empty.
pub(in crate::stage) fn extents(
    file: &File,
    size: u64,
    budget: &mut usize,
) -> io::Result<Vec<Range<u64>>> {
    let find = |what| match seek(file, what) {
        Err(Errno::NXIO) => Ok(size),
        found => found.map(|offset| offset.min(size)),
    };
    let mut extents = Vec::new();
    let mut end = 0;
    while end < size {
        let data = find(SeekFrom::Data(end))?;
        *budget = budget.saturating_sub(1);
        end = if *budget == 0 {
            size
        } else {
            find(SeekFrom::Hole(data))?
                .next_multiple_of(BLOCK)
                .min(size)
        };
        extents.push(if data == size {
            size..size
        } else {
            data - data % BLOCK..end
        });
    }
    Ok(extents)
}

/// Bytes of data.
pub(in crate::stage) fn length(extents: &[Range<u64>]) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}

/// Makes a GNU header that of a sparse file, and returns the blocks that must follow it.
pub(in crate::stage) fn describe(header: &mut Header, extents: &[Range<u64>]) -> Vec<u8> {
    let (first, others) = extents.split_at(extents.len().min(IN_HEADER));
    header.set_entry_type(EntryType::GNUSparse);
    header.set_size(length(extents));
    let gnu = header
        .as_gnu_mut()
        .expect("archives are written with GNU headers");
    gnu.set_real_size(extents.last().map_or(0, |last| last.end));
    gnu.set_is_extended(!others.is_empty());
    list(&mut gnu.sparse, first);
    let mut blocks = Vec::new();
    let mut chunks = others.chunks(IN_BLOCK);
    while let Some(chunk) = chunks.next() {
        let mut block = GnuExtSparseHeader::new();
        list(block.sparse_mut(), chunk);
        block.set_is_extended(chunks.len() > 0);
        blocks.extend(block.as_bytes());
    }
    blocks
}

fn list(slots: &mut [GnuSparseHeader], extents: &[Range<u64>]) {
    for (slot, extent) in slots.iter_mut().zip(extents) {
        slot.set_offset(extent.start);
        slot.set_length(extent.end - extent.start);
    }
}
