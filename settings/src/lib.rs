//! The configuration keys of coordinators and workers, each declared once, and the setup of their logs.
//!
//! This crate reads flags, environment and file; each program checks the values itself. The derived parsers are large and
//! run once, so they are kept apart from the programs and compiled without optimisation.

pub mod coordinator;
pub mod log;
pub mod worker;

/// A file, a variable or a flag that can't be read, or an unknown or missing key. The message names it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(String);

/// A list as a file may give it, or one text with commas, as a variable must.
#[derive(serde::Deserialize)]
#[serde(untagged, expecting = "a text with commas, or a list of texts")]
enum ListOrText {
    List(Vec<String>),
    Text(String),
}
