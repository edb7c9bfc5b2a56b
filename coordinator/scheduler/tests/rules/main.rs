//! The scheduler's rules and plans, from outside. They are one program, because each program is linked on its own.
#![allow(clippy::unwrap_used)]

#[path = "../fixtures/commands.rs"]
mod commands;
mod explained;
mod fairness;
mod overflow;
mod planner;
mod preemption;
mod transcripts;
