//! The agent of one worker: sessions, staging and logs around its core. [`main`] runs it as `millgrid-worker`.

#![deny(missing_docs)]
// Some items serve only the modules of optional features.
#![cfg_attr(not(feature = "aws"), allow(dead_code))]

mod attempt;
mod config;
mod container;
mod core_loop;
mod credentials;
mod environment;
mod files;
mod image;
mod isolation;
mod keeper;
mod logs;
mod machine;
mod node;
mod outage;
mod parameters;
mod program;
mod recent;
mod session;
mod stage;
mod state_dir;

pub use program::main;
