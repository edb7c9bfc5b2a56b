//! Starts the processes of tasks. The [`spawner`] gets an order its pipes and confinement, [`prepare`] converts it to C types,
//! and [`spawn`] clones the process and executes its program.

pub(crate) mod error;
pub(crate) mod interpreter;
pub(crate) mod prepare;
pub(crate) mod progress;
pub(crate) mod spawn;
pub(crate) mod spawner;
