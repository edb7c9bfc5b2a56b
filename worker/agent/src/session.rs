//! The worker's session with the grid: its connections and its stream.

pub(crate) mod blobs;
pub(crate) mod connection;
pub(crate) mod session_record;
pub(crate) mod stream;
