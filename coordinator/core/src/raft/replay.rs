//! Offline replay: applies the log entries of a stopped grid to its last saved state.

use bytes::Bytes;
use scheduler::{Event, State};

/// Applies one entry. The segments of the history that it cut are to be stored: they are in no later snapshot.
///
/// # Errors
/// The entry can't be read; the state is unchanged.
pub fn replay(state: &mut State, index: u64, data: &Bytes) -> Result<Vec<(u32, Bytes)>, String> {
    let entry = proto::entry::decode(data).map_err(|error| format!("entry {index}: {error}"))?;
    let cut = |event| match event {
        Event::SegmentCut { number, data, .. } => Some((number, data)),
        _ => None,
    };
    Ok(state
        .apply(index, &entry)
        .events
        .into_iter()
        .filter_map(cut)
        .collect())
}
