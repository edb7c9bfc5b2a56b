//! Starts the processes of tasks. A [`spawner`] thread takes an order from the table, [`prepare`] converts it to C types,
//! and [`spawn`] clones the process and executes its program.

pub(crate) mod error;
mod interpreter;
pub(crate) mod prepare;
pub(crate) mod spawn;
pub(crate) mod spawner;
