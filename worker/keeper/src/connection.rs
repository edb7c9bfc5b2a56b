//! The connection between agent and keeper: the sockets, the framing of messages, and their conversion to the core's types.
//! The messages themselves are in `proto/keeper.proto`.

pub(crate) mod client;
pub(crate) mod convert;
pub mod frames;
pub(crate) mod socket;
