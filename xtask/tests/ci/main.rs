//! What CI relies on and no other test would miss: its mirror of the clone, and its count of CPU time.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

mod cpu_time;
mod mirror;
