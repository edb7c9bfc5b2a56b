//! Offline replay: applies the log entries of a stopped grid to its last saved state.

use bytes::Bytes;
use scheduler::{Event, PanicGuard, State};

/// Applies one entry. The segments of the history that it cut are to be stored: they are in no later snapshot.
///
/// # Errors
/// The entry can't be read; the state is unchanged.
///
/// # Panics
/// With a [`scheduler::Panic`] as the payload, if the entry panics and `guard` doesn't skip that.
pub fn replay(
    state: &mut State,
    guard: &mut PanicGuard,
    index: u64,
    data: &Bytes,
) -> Result<Vec<(u32, Bytes)>, String> {
    let entry = proto::entry::decode(data).map_err(|error| format!("entry {index}: {error}"))?;
    let cut = |event| match event {
        Event::SegmentCut { number, data, .. } => Some((number, data)),
        _ => None,
    };

    let applied = guard
        .apply(state, index, &entry)
        .unwrap_or_else(|panic| panic.resume());
    Ok(applied.events.into_iter().filter_map(cut).collect())
}
